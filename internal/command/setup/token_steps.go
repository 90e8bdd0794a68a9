package setup

// tokenSteps returns the command for another host, with flags, and the token for its prompt. The token is part of no
// command line, because the shell's history would keep it.
func tokenSteps(intro, flags, token string) string {
	return step(intro, "pgha-agent init --token -"+flags) +
		step("At its prompt, paste this token. Keep it secret: it gives full control of the cluster.", token)
}
