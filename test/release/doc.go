// Package release upgrades clusters that the earlier releases have set up. Run it with make release-upgrade.
package release
