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
    timeout-minutes: 60
    container:
      image: debian:${{ matrix.release }}
      # The job runs its own Docker engine.
      options: --privileged --init --cgroupns=host
      volumes: [/var/lib/docker]
      env:
        DOCKER_HOST: unix:///run/job-docker.sock
    steps:
      - name: Install the prerequisites
        run: apt-get update && apt-get install -y git ca-certificates docker.io
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Run the core tests on ARM, which the CI workflow does not cover
        if: runner.arch == 'ARM64'
        run: ./test.sh
      - run: .ci/engine
      - run: deploy/release dist
      - name: Keep only the archive of Debian 12, on which CI tests it
        if: matrix.release != 'bookworm'
        run: rm dist/perun-*-linux-*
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

  # REGISTRY is a host and a namespace, such as registry.example.com/team. The image is REGISTRY/perun:VERSION.
  image:
    needs: publish
    if: vars.REGISTRY != ''
    runs-on: ubuntu-latest
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: bookworm-*
          merge-multiple: true
      - name: Log in to the registry
        env:
          USERNAME: ${{ vars.REGISTRY_USERNAME || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: printenv PASSWORD | docker login "${REGISTRY%%/*}" --username "$USERNAME" --password-stdin
      - name: Publish the image for both architectures
        run: |
          version=${GITHUB_REF_NAME#v}
          image=$REGISTRY/perun:$version
          for architecture in amd64 arm64; do
            docker load --input "perun_${version}_bookworm_$architecture.image.tar.gz"
            docker tag "perun:$version" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
