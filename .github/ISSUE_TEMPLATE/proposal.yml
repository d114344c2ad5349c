name: A proposal
description: A feature, or a change of a format, the wire, the Go API or a rule
body:
  - type: textarea
    id: need
    attributes:
      label: What you need it for
      description: The service, its keys, and what you do without it today.
    validations:
      required: true
  - type: textarea
    id: change
    attributes:
      label: What would change
      description: Commands, calls, messages, formats.
    validations:
      required: true
  - type: textarea
    id: promises
    attributes:
      label: What happens to the promises
      description: Which sentences of docs/reference/guarantees.md it touches, and why one owner per key still holds across crash, retry, restart and a change of leader.
    validations:
      required: true
