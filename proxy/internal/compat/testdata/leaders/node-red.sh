# See leader_test.go for the functions that this script defines.

# The timer is an inject node.
install() {
	cat >"$SHARED/flows.json" <<-END
		[
		  {"id": "tab", "type": "tab", "label": "Timer"},
		  {"id": "timer", "z": "tab", "type": "inject", "repeat": "1", "props": [{"p": "payload"}],
		   "payload": "TICK", "payloadType": "env", "wires": [["journal"]]},
		  {"id": "journal", "z": "tab", "type": "file", "filename": "$JOURNAL", "filenameType": "str",
		   "appendNewline": true, "overwriteFile": "false", "wires": []}
		]
	END
}

set_timer() { export TICK="tick $$" NODE_RED_DISABLE_TELEMETRY=true; }
