name: Packages
on:
  push:
    tags: ['v*']
permissions:
  contents: read
jobs:
  dist:
    # Programs that are built on a later release need a newer glibc than RHEL 9 has.
    runs-on: ubuntu-22.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile default && rustup default 1.95
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/dist
