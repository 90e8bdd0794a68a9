// Package admin implements the operations that an administrator performs on a cluster: status, switchover, failover,
// restart, reinitialization, reload, pause, configuration changes, removal, and the promotion and demotion of standby
// clusters. It works with members that run pgha and with members that run Patroni.
//
// The package neither prints nor prompts, so any front end can use it. Operations return typed results, report
// progress through Options.Progress, and return errors that may carry a hint (see package errhint).
//
// Most operations take the cluster.State that the caller loaded and presented to the user. Where the operation depends
// on that state, it fails if the state has changed. The Check functions let a front end reject a request before it
// prompts for confirmation; the operations repeat those checks.
package admin
