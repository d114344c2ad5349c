# Helpers for the release tests.

# Fails unless standard input contains every argument.
contains() {
	local text want
	text=$(cat)
	for want; do
		[[ $text == *"$want"* ]] || {
			printf 'missing "%s" in:\n%s\n' "$want" "${text:0:2000}" >&2
			return 1
		}
	done
}

# Retries a command for up to a minute.
eventually() {
	local deadline=$((SECONDS + 60))
	while ((SECONDS < deadline)); do
		"$@" &>/dev/null && return
		sleep 0.1
	done
	"$@"
}
