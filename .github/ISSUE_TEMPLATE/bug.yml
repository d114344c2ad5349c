name: Bug report
description: Report a bug in leasenode or its documentation
body:
  - type: markdown
    attributes:
      value: |
        To report a vulnerability, two simultaneous owners or a duplicate epoch, follow SECURITY.md instead.
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `leasenode version`.
    validations:
      required: true
  - type: textarea
    id: done
    attributes:
      label: Steps to reproduce
      description: The commands or the code, the number of nodes, and the operating system.
    validations:
      required: true
  - type: textarea
    id: happened
    attributes:
      label: Actual and expected behavior
      description: Include the exact error messages.
    validations:
      required: true
  - type: textarea
    id: more
    attributes:
      label: Logs and diagnostics
      description: "`leasenode status -o json`, the nodes' logs around that time, `leasenode history KEY`, the report of `make chaos`. Remove confidential keys and owner names."
