name: Packages
on:
  push:
    tags: ['v*']
permissions:
  contents: read
jobs:
  dist:
    runs-on: ubuntu-latest
    # Programs that are built on a later release need a newer glibc than RHEL 9 has.
    container: debian:12
    timeout-minutes: 90
    steps:
      - run: apt-get update && apt-get install -y ca-certificates curl git make
      - uses: actions/checkout@v4
      - name: Install Rust
        shell: bash
        run: |
          curl -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.100
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist
