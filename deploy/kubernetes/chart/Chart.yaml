apiVersion: v2
name: leasenode
description: A replicated lease service that grants each key to one owner at a time
type: application
# The chart is versioned together with the binary.
version: 0.2.0-dev
appVersion: 0.2.0-dev
home: https://github.com/leasenode/leasenode
sources:
  - https://github.com/leasenode/leasenode
