# Run with "make release". tools/release/build sets VERSION and prepares bin/release/.
version: 2
project_name: leasenode

# Always a snapshot: the output does not depend on tags, and nothing is published.
snapshot:
  version_template: "{{ .Env.VERSION }}"

builds:
  - id: leasenode
    main: ./cmd/leasenode
    targets: [linux_amd64, linux_arm64, darwin_arm64]
    env: [CGO_ENABLED=0]
    flags: [-trimpath, -buildvcs=false]
    ldflags: -s -w -X main.commit={{ .FullCommit }} -X main.commitDate={{ .CommitDate }}
    mod_timestamp: "{{ .CommitTimestamp }}"
  - id: leasenode-chaos
    main: ./jepsen-like
    binary: leasenode-chaos
    targets: [linux_amd64, linux_arm64, darwin_arm64]
    env: [CGO_ENABLED=0]
    flags: [-trimpath, -buildvcs=false]
    ldflags: -s -w
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - wrap_in_directory: true
    builds_info: &info {owner: root, group: root, mtime: "{{ .CommitDate }}"}
    files:
      - {src: bin/release/doc/*, strip_parent: true, info: *info}
      - {src: bin/release/completions/*, dst: completions, info: *info}
      - {src: bin/release/man/*, dst: man/man1, info: *info}

nfpms:
  - formats: [deb, rpm]
    description: Lease cluster that gives each key exactly one owner
    homepage: https://github.com/leasenode/leasenode
    maintainer: The leasenode authors
    license: Apache-2.0
    section: net
    mtime: "{{ .CommitDate }}"
    contents:
      - {src: deploy/systemd/leasenode.env, dst: /etc/leasenode/leasenode.env, type: config|noreplace}
      - {src: deploy/systemd/leasenode.sysusers, dst: /usr/lib/sysusers.d/leasenode.conf}
      - {src: bin/release/units/*, dst: /usr/lib/systemd/system/}
      - {src: deploy/systemd/*-tls.conf, dst: /usr/share/leasenode/}
      - {src: deploy/systemd/policy.yaml, dst: /usr/share/leasenode/policy.yaml}
      - {src: bin/release/doc/*, dst: /usr/share/doc/leasenode/}
      - {src: bin/release/man/*, dst: /usr/share/man/man1/}
      - {src: bin/release/completions/leasenode.bash, dst: /usr/share/bash-completion/completions/leasenode}
      - {src: bin/release/completions/leasenode.fish, dst: /usr/share/fish/vendor_completions.d/leasenode.fish}
      - {src: bin/release/completions/_leasenode, dst: /usr/share/zsh/vendor-completions/_leasenode, packager: deb}
      - {src: bin/release/completions/_leasenode, dst: /usr/share/zsh/site-functions/_leasenode, packager: rpm}
    scripts:
      postinstall: tools/release/postinstall
      preremove: tools/release/preremove
    rpm:
      buildhost: localhost # for reproducibility
    overrides:
      deb:
        recommends: [procps] # the unit's ExecReload runs kill

checksum:
  name_template: SHA256SUMS
  extra_files:
    - glob: bin/release/extra/*
