name: Check

# Runs .ci/run or .ci/release on the system that they expect.
on:
  workflow_call:
    inputs:
      script:
        type: string
        required: true
      stages:
        description: Separated by spaces. The default is all stages.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The interop tests compare replies with Debian 12's Redis 7.0.
      image: rust:1.100.1-bookworm
      # The chaos test mounts a tmpfs, and one test needs a loopback with IPv6.
      options: >-
        --init --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt apparmor=unconfined
        --sysctl net.ipv6.conf.lo.disable_ipv6=0
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Run ${{ inputs.script }} ${{ inputs.stages }}
        shell: bash
        env:
          SCRIPT: ${{ inputs.script }}
          STAGES: ${{ inputs.stages }}
        run: |
          git config --global --add safe.directory '*'
          read -ra stages <<<"$STAGES"
          "$SCRIPT" "${stages[@]}"
