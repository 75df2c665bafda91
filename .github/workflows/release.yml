name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  packages:
    strategy:
      matrix:
        include:
          - { target: x86_64, runner: ubuntu-24.04 }
          - { target: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/rust
      # No build cache: a release contains nothing that another workflow has built.
      - name: Check that the tag names the version
        run: |
          version=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.name == "rswarm").version')
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has $version" >&2; exit 1; }
      - run: .ci/release --target ${{ matrix.target }}
      - name: Install and run the result
        run: |
          sudo sh target/packages/install.sh target/packages
          rswarm version
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.target }}
          path: target/packages
          if-no-files-found: error

  draft:
    needs: [ci, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: built
      - name: Merge the architectures
        run: |
          mkdir release
          for directory in built/*; do cp "$directory"/* release/; done
          sort --unique built/*/SHA256SUMS | sort --key=2 >release/SHA256SUMS
          cd release && sha256sum --check --strict SHA256SUMS
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "rswarm ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." release/*
