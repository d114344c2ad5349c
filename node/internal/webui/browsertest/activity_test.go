package browsertest

import "testing"

// The activity view shows a release and the next grant of the key as a "handoff", with the gap between the two. The
// page loads the events from before it was opened (addEarlier) while live events are already arriving (add). The
// handoffs must be the same as if all had arrived in order. The first argument of at is the time of the event.
func TestEarlierEventsDoNotDistortHandoffs(t *testing.T) {
	c := start(t)
	p := open(t, c.urls[0], desktop())
	got := read[string](p, `import('./events.js').then(({ Events }) => {
		const at = (ms, event, key, owner) => ({ event, at_ms: ms, record: { key, owner, lease_until_ms: ms } });
		const events = new Events();
		events.add([at(50, 'released', 'busy', 'b')]);
		events.addEarlier([
			at(10, 'acquired', 'busy', 'a'),
			at(20, 'released', 'busy', 'a'),
			at(25, 'acquired', 'busy', 'b'),
			at(30, 'released', 'idle', 'x'),
		]);
		events.add([at(60, 'acquired', 'busy', 'c'), at(70, 'acquired', 'idle', 'y')]);
		const handoffs = events.list.filter((e) => e.from !== null);
		return handoffs.map((e) => e.from + ' to ' + e.owner + ' after ' + e.gap).join(', ');
	})`)
	const want = "a to b after 5, b to c after 10, x to y after 40"
	if got != want {
		t.Errorf("handoffs = %q, want %q", got, want)
	}
}
