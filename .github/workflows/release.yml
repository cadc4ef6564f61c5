# Only the push of a tag publishes. A manual run is a rehearsal, even on a tag, and needs no secret.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  notes:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: deploy/release-notes "$TAG"
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}

  test:
    needs: notes
    uses: ./.github/workflows/ci.yml

  build:
    needs: notes
    strategy:
      fail-fast: false
      matrix:
        release: [bookworm, trixie]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # ARM is experimental.
    continue-on-error: ${{ endsWith(matrix.runner, '-arm') }}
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
      - run: tests/release-files dist
      # This step must be the last, so that a job that fails contributes no files.
      - uses: actions/upload-artifact@v4
        with:
          name: build-${{ matrix.release }}-${{ runner.arch }}
          path: dist

  # The result of "build" includes ARM jobs that time out or get no runner, so this job checks the files instead.
  collect:
    needs: [test, build]
    if: ${{ !cancelled() && needs.test.result == 'success' }}
    runs-on: ubuntu-latest
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: build-*
          path: dist
          merge-multiple: true
      - name: Require the files of both x86-64 builds
        run: ls dist/*_bookworm_amd64.deb dist/*_trixie_amd64.deb
      - name: Verify and combine the checksums
        run: cd dist && cat -- *.sha256 >SHA256SUMS && rm -- *.sha256 && sha256sum --check SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: dist
          overwrite: true

  publish:
    needs: collect
    if: ${{ !cancelled() && needs.collect.result == 'success' && github.event_name == 'push' }}
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: dist
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          deploy/release-notes "$GITHUB_REF_NAME" >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md dist/*

  # REGISTRY is a host and a namespace, such as registry.example.com/team. The image is REGISTRY/perun:VERSION.
  image:
    needs: publish
    if: ${{ !cancelled() && needs.publish.result == 'success' && vars.REGISTRY != '' }}
    runs-on: ubuntu-latest
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - name: Log in to the registry
        env:
          USERNAME: ${{ vars.REGISTRY_USERNAME || github.actor }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: printenv PASSWORD | docker login "${REGISTRY%%/*}" --username "$USERNAME" --password-stdin
      - name: Publish the image for each architecture in the release
        run: |
          version=${GITHUB_REF_NAME#v}
          image=$REGISTRY/perun:$version
          images=()
          for architecture in amd64 arm64; do
            file=perun_${version}_bookworm_$architecture.image.tar.gz
            [ -e "$file" ] || continue
            docker load --input "$file"
            docker tag "perun:$version" "$image-$architecture"
            docker push "$image-$architecture"
            images+=("$image-$architecture")
          done
          docker buildx imagetools create --tag "$image" "${images[@]}"
