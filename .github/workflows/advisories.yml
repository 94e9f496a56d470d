name: Advisories

# An advisory can appear without a change to kvd, so this also runs every week.
on:
  schedule:
    - cron: "17 5 * * 1"
  push:
    branches: [main]
    paths: [Cargo.lock, plugins/lmdb/Cargo.lock, deny.toml]
  pull_request:
    paths: [Cargo.lock, plugins/lmdb/Cargo.lock, deny.toml]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          manifest-path: plugins/lmdb/Cargo.toml
          command: check advisories
