package server

// SetMayArchive installs postgres.ConfigSpec.MayArchive. It must be called before the server is configured.
func (s *Server) SetMayArchive(mayArchive func(command string) bool) {
	s.mayArchive = func(command string) bool {
		allowed := mayArchive(command)
		s.archiveWithheld.Store(!allowed)
		return allowed
	}
}
