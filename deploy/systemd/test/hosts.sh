# Three systemd-nspawn containers, 10.0.0.1 to 10.0.0.3, that accept SSH logins as root.

# Everything is written to memory, so that a busy disk cannot fence a holder.
work=/run/test

# overlay NAME SOURCE TARGET mounts a writable copy of a directory.
overlay() {
	mkdir -p "$work/$1".{upper,work} "$3"
	mount -t overlay overlay -o "lowerdir=$2,upperdir=$work/$1.upper,workdir=$work/$1.work" "$3"
}

# create_hosts ROOT gives each host a copy of ROOT, and a network interface.
create_hosts() {
	umount --recursive /sys
	mount -t sysfs sysfs /sys
	mount -t cgroup2 none /sys/fs/cgroup
	mount -t tmpfs tmpfs /run
	mkdir $work
	ssh-keygen -q -t ed25519 -N '' -f $work/key
	printf '%s\n' "IdentityFile $work/key" 'BatchMode yes' 'ConnectTimeout 30' 'LogLevel error' \
		'StrictHostKeyChecking no' 'UserKnownHostsFile /dev/null' >$work/ssh_config
	mount --bind $work/ssh_config /etc/ssh/ssh_config
	ip link add lan up type bridge
	ip address add 10.0.0.254/24 dev lan
	for n in 1 2 3; do
		overlay h$n "$1" $work/h$n
		install -D -m 600 $work/key.pub $work/h$n/root/.ssh/authorized_keys
		echo 'set -e' >$work/h$n/root/.bashrc # every line of a remote script must succeed
		ip netns add h$n
		ip link add h$n up master lan type veth peer name eth0 netns h$n
		ip -n h$n address add 10.0.0.$n/24 dev eth0
		ip -n h$n link set eth0 up
		ip -n h$n link set lo up
	done
}

# on N COMMAND... runs a command on a host.
on() { ssh "root@10.0.0.$1" "${@:2}"; }

# boot N starts a host, and waits until all its start jobs before multi-user.target have finished.
boot() {
	(
		echo $BASHPID >"$(mktemp -d -p /sys/fs/cgroup)/cgroup.procs"
		exec systemd-nspawn --boot --directory "$work/h$1" --machine "h$1" --network-namespace-path "/run/netns/h$1" \
			--register=no --keep-unit --console=pipe --link-journal=no --resolv-conf=off
	) &>>"$work/h$1.log" &
	containers[$1]=$!
	eventually on "$1" systemctl is-active multi-user.target
}

restart_host() {
	kill "${containers[$1]}" # an orderly shutdown
	wait "${containers[$1]}"
	boot "$1"
}

print_logs() {
	for n in 1 2 3; do
		tail -v $work/h$n.log || true
		on $n "systemctl list-jobs; journalctl --lines 25 --unit 'leasenode*' --unit web --unit orders" || true
	done
}
