package config

// StrictServers is the number of servers from which strict mode is the default. With fewer, the loss of any one would
// block all commits.
const StrictServers = 3

// deriveStrict applies the default of synchronous_mode_strict. A configuration without pgha.servers, such as Patroni's,
// is not strict.
func (r *dynamicReader) deriveStrict(d *Dynamic) {
	if r.lookup("synchronous_mode_strict") == nil {
		d.SynchronousModeStrict = d.Servers >= StrictServers
	}
}

// WithServers returns the dynamic configuration doc with pgha.servers set to n. It returns doc itself if that does not
// count its servers, or is invalid.
func WithServers(doc []byte, n int) []byte {
	if d, _, err := ParseDynamic(doc); err != nil || d.Servers == 0 {
		return doc
	}
	next, _, err := Patch(doc, map[string]any{pghaSection: map[string]any{"servers": n}})
	if err != nil {
		return doc
	}
	return next
}
