package api

// InstalledPath is the route that returns the version that is installed now, so that a rolling restart can directly
// follow the installation.
const InstalledPath = "/pgha/installed"

// Installed is the response to GET InstalledPath.
type Installed struct {
	// Version is that of the server binary, such as 150004. It is zero if the binary cannot be run.
	Version int `json:"version"`
}
