name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  notes:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: deploy/release-notes "$GITHUB_REF_NAME"

  test:
    needs: notes
    uses: ./.github/workflows/ci.yml

  build:
    needs: notes
    strategy:
      matrix:
        release: [bookworm, trixie]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    # The job's container can use the runner's Docker engine.
    container: debian:${{ matrix.release }}
    steps:
      - name: Install the prerequisites
        run: apt-get update && apt-get install -y git ca-certificates docker.io
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: deploy/release dist
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.release }}-${{ matrix.runner }}
          path: dist

  publish:
    needs: [test, build]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Verify and combine the checksums
        run: cd dist && cat -- *.sha256 >SHA256SUMS && rm -- *.sha256 && sha256sum --check SHA256SUMS
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          deploy/release-notes "$GITHUB_REF_NAME" >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*
