//go:build unix && !linux

package lockrun

// proxyNotifications does nothing: this platform has no systemd.
func proxyNotifications(env []string) (commandEnv []string, stop func()) { return env, func() {} }
