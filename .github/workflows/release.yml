name: Release

# A tag vX.Y.Z is checked, and gets a draft release with its packages and its image. A manual run
# checks and builds, but drafts nothing.
on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: The tag names the version of the crates
        if: github.event_name == 'push'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

  ci:
    needs: version
    uses: ./.github/workflows/check.yml
    with:
      script: .ci/run

  advisories:
    uses: ./.github/workflows/advisories.yml

  release-check:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        # The job `image` takes the place of the stage `images`, which cannot run in a container.
        stages:
          - build start speed plugins bench packages git
          - releases upgrade ordinary
          - previous
          - chaos shards interop
          - processes
          - units simulation
    uses: ./.github/workflows/check.yml
    with:
      script: .ci/release
      stages: ${{ matrix.stages }}

  packages:
    needs: version
    runs-on: ubuntu-24.04
    # The packages need at least the glibc of the system that builds them.
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: |
          git config --global --add safe.directory '*'
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends redis-tools
          rustup component add llvm-tools
          packaging/build --pgo --out dist
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: dist
          if-no-files-found: error

  image:
    needs: version
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: docker build -f deploy/docker/Dockerfile --build-arg PGO=yes -t kvd .
      - name: A container keeps a write through a restart
        run: |
          docker run --detach --name kvd --env KVD_REQUIREPASS=check --publish 127.0.0.1:6379:6379 kvd
          sudo apt-get update -qq
          sudo apt-get install -y -qq redis-tools
          export REDISCLI_AUTH=check
          timeout 60 bash -c 'until redis-cli SET a 42 | grep -qx OK; do sleep 1; done'
          docker restart kvd
          timeout 60 bash -c 'until redis-cli GET a | grep -qx 42; do sleep 1; done'
      - run: docker build -f deploy/docker/Dockerfile --build-arg PGO=yes --target redis -t kvd:redis .
      - name: The second image takes over the volume of Redis's
        run: |
          docker run --detach --name old --volume redis:/data redis:7 --appendonly yes
          timeout 60 bash -c 'until docker exec old redis-cli SET a 42 | grep -qx OK; do sleep 1; done'
          docker stop old
          docker run --detach --name new --volume redis:/data kvd:redis --appendonly yes
          timeout 60 bash -c 'until docker exec new redis-cli GET a | grep -qx 42; do sleep 1; done'
      - name: Save the images for docker load
        run: |
          name=$(docker run --rm kvd --version | tr ' ' -)
          docker tag kvd "kvd:${name#kvd-}"
          docker tag kvd:redis "kvd:${name#kvd-}-redis"
          docker save "kvd:${name#kvd-}" "kvd:${name#kvd-}-redis" | gzip >"$name-image.tar.gz"
        shell: bash
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: kvd-*-image.tar.gz
          if-no-files-found: error

  draft:
    if: github.event_name == 'push'
    needs: [ci, advisories, release-check, packages, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum -- *.deb *.tar.gz >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" ./*.deb ./*.tar.gz SHA256SUMS --draft --verify-tag \
            --repo "$GITHUB_REPOSITORY" --title "kvd ${GITHUB_REF_NAME#v}" \
            --notes "CHANGELOG.md lists the changes."
