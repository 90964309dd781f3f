name: Tests
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-latest
    container:
      image: debian:12
      # The tests create namespaces, and leave orphaned processes to PID 1.
      options: --privileged --init --tmpfs /dev/shm:exec,size=8g
    timeout-minutes: 90
    steps:
      - run: apt-get update && apt-get install -y ca-certificates curl git make
      - uses: actions/checkout@v4
      - name: Install Rust
        shell: bash
        run: |
          curl -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.100
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: make test-all
