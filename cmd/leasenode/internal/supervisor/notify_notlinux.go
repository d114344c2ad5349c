//go:build unix && !linux

package supervisor

// proxyNotifications does nothing: this platform has no systemd.
func proxyNotifications(env []string) (commandEnv []string, stop func()) { return env, func() {} }
