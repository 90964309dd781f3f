name: Search
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  search:
    runs-on: ubuntu-latest
    container:
      image: debian:12
    timeout-minutes: 180
    steps:
      - run: apt-get update && apt-get install -y ca-certificates curl git make
      - uses: actions/checkout@v4
      - name: Install Rust
        shell: bash
        run: |
          curl -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain 1.100
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - run: make search MINUTES=120
