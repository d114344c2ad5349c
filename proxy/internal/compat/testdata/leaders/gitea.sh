# See leader_test.go for the functions that this script defines.
export GITEA_WORK_DIR="$PWD"

install() {
	mkdir -p custom/conf
	ln -s "$SHARED" data
	# The timer is one of Gitea's cron tasks, which logs each run.
	cat >custom/conf/app.ini <<-END
		I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
		[database]
		DB_TYPE = sqlite3
		[security]
		INSTALL_LOCK = true
		[cron.deleted_branches_cleanup]
		SCHEDULE = @every 1s
		RUN_AT_START = false
		[log]
		MODE = console, timer
		logger.router.MODE =
		[log.timer]
		MODE = file
		FILE_NAME = $JOURNAL
		LOG_ROTATE = false
		LEVEL = trace
		EXPRESSION = Start .* Cron: Clean.up deleted branches
		FLAGS = none
		PREFIX =
	END
	gitea migrate >&2
	gitea admin user create --username ada --email ada@example.com --random-password --must-change-password=false >&2
	token=$(gitea admin user generate-access-token --username ada --scopes all --raw | tail -n 1)
	header="Authorization: token $token"
	gitea web --port "$PORT" >&2 &
	curl --fail --silent --retry 60 --retry-delay 1 --retry-connrefused --header "$header" --json '{"name": "notes"}' \
		"http://127.0.0.1:$PORT/api/v1/user/repos" >&2 || header=
	kill $! && wait
	sed -i /^WORK_PATH/d custom/conf/app.ini # each host's copy has its own
	echo "${header:?the repository was not created}"
}

configure() { cat >>custom/conf/app.ini; }

set_database() { printf '[database]\nPATH = %s\n' "$LEASENODE_DATABASE" >>custom/conf/app.ini; }

set_timer() { sed -i "s/^PREFIX *=.*/PREFIX = \"tick $$ \"/" custom/conf/app.ini; }
