name: Feature request
description: Propose a feature, or a change to a format, protocol, API or guarantee
body:
  - type: textarea
    id: need
    attributes:
      label: Use case
      description: Describe your service, its keys and your current workaround.
    validations:
      required: true
  - type: textarea
    id: change
    attributes:
      label: Proposed change
      description: List the affected commands, APIs and formats.
    validations:
      required: true
  - type: textarea
    id: guarantees
    attributes:
      label: Effect on the guarantees
      description: Which parts of docs/reference/guarantees.md change? Why does each key still have at most one owner across crashes, retries and leader changes?
    validations:
      required: true
