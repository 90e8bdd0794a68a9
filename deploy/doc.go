// Package deploy contains the files with which pgha is installed, and their tests. It has no code.
//
// `go generate ./deploy` writes the files that follow from internal/profile and from the HAProxy template. The HAProxy
// configuration is tested against fake members. The systemd units, the compose file and the Dockerfile are only parsed
// and cross-checked here. `make image-test` runs the image and the compose file, and `make package-test` runs the units.
package deploy
