# Builds a release from a tag. docs/development/releasing.md describes the procedure and the required settings.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  IMAGE: ${{ vars.IMAGE_REPOSITORY }}
  # The tag without a suffix refers to this PostgreSQL version, which is also the default in the Dockerfile.
  DEFAULT_PG: "17"

jobs:
  test:
    uses: ./.github/workflows/test.yml

  check:
    uses: ./.github/workflows/release-check.yml

  dist:
    name: Packages and chart
    needs: [test, check] # nothing is signed before it has passed
    environment: release # has the signing key
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false
      - name: Check the settings
        run: |
          : "${IMAGE:?set the repository variable IMAGE_REPOSITORY}"
          test "v$(tools/version.sh)" = "$GITHUB_REF_NAME"
      - run: make nightly STAGES=vulncheck
      # The charts come first, so that the signed checksums include them.
      - name: Package the charts
        run: |
          version=${GITHUB_REF_NAME#v}
          cp -r deploy/helm/pgha deploy/helm/pgha-operator "$RUNNER_TEMP"
          sed -i "s|^  repository: pgha|  repository: $IMAGE|" "$RUNNER_TEMP"/pgha{,-operator}/values.yaml
          grep -E "^  repository: $IMAGE( |$)" "$RUNNER_TEMP/pgha/values.yaml"
          helm package "$RUNNER_TEMP"/pgha{,-operator} --version "$version" --app-version "$version" --destination dist
      - name: Install the compiler of the module for arm64
        run: sudo apt-get update && sudo apt-get install -y gcc-aarch64-linux-gnu libc6-dev-arm64-cross
      - name: Build and sign the release files
        env:
          PRIVATE_KEY: ${{ secrets.SIGNING_PRIVATE_KEY }}
        run: |
          : "${PRIVATE_KEY:?set the secret SIGNING_PRIVATE_KEY of the environment release}"
          GNUPGHOME=$(mktemp -d)
          export GNUPGHOME
          trap 'gpgconf --kill all; rm -rf "$GNUPGHOME"' EXIT
          gpg --batch --import <<<"$PRIVATE_KEY"
          unset PRIVATE_KEY
          make dist SIGNING_KEY="$(gpg --with-colons --list-secret-keys | awk -F : '$1 == "fpr" && !n++ { print $10 }')"
          tar -C dist --remove-files -czf dist/apt-repository.tar.gz apt
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  image:
    name: Images for ${{ matrix.arch }}
    needs: dist
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions:
      contents: read
      packages: write
      id-token: write # Sigstore certifies the identity of this workflow
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: sigstore/cosign-installer@v3
      - uses: anchore/sbom-action/download-syft@v0
      - name: Build, check and push, each with a signed SBOM
        env:
          ARCH: ${{ matrix.arch }}
          SYFT_FILE_METADATA_SELECTION: none # with every file, the SBOM is too large for Sigstore's log
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          push() {
            docker push "$1"
            syft scan "docker:$1" --output cyclonedx-json=sbom.json
            cosign attest --yes --type cyclonedx --predicate sbom.json "$(docker inspect --format '{{index .RepoDigests 0}}' "$1")"
            rm sbom.json
          }
          previous=
          for pg in 14 15 16 17 18; do
            tag=$IMAGE:$version-pg$pg-$ARCH
            docker build -f deploy/docker/Dockerfile --build-arg "VERSION=$version" --build-arg "PG_MAJOR=$pg" \
              --build-arg "PG_PREVIOUS=$previous" -t "$tag" .
            previous=$pg
            test "$(docker run --rm --entrypoint pgha-agent "$tag" --version)" = "pgha-agent $version"
            docker run --rm --entrypoint postgres "$tag" --version | grep -F "(PostgreSQL) $pg."
            push "$tag"
          done
          tag=$IMAGE-operator:$version-$ARCH
          docker build -f deploy/docker/operator.Dockerfile --build-arg "VERSION=$version" -t "$tag" .
          docker run --rm "$tag" --version | grep -F "$version"
          push "$tag"

  publish:
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - uses: sigstore/cosign-installer@v3
      - name: Publish and sign the multi-architecture images, and publish the charts
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN || github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          for pg in 14 15 16 17 18; do
            docker buildx imagetools create --tag "$IMAGE:$version-pg$pg" "$IMAGE:$version-pg$pg"-{amd64,arm64}
          done
          docker buildx imagetools create --tag "$IMAGE:$version" "$IMAGE:$version-pg$DEFAULT_PG"
          docker buildx imagetools create --tag "$IMAGE-operator:$version" "$IMAGE-operator:$version"-{amd64,arm64}
          for tag in "$IMAGE:$version"{,-pg{14..18}} "$IMAGE-operator:$version"; do
            digest=$(docker buildx imagetools inspect --format '{{json .Manifest}}' "$tag" | jq -er .digest)
            cosign sign --yes --recursive "${tag%:*}@$digest"
          done
          helm registry login "${IMAGE%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          helm push "dist/pgha-$version.tgz" "oci://${IMAGE%/*}/charts"
          helm push "dist/pgha-operator-$version.tgz" "oci://${IMAGE%/*}/charts"
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## v/ { n++ } n == 1' CHANGELOG.md >notes.md
          prerelease=false
          [[ $GITHUB_REF_NAME != *-* ]] || prerelease=true
          gh release create "$GITHUB_REF_NAME" --draft --prerelease="$prerelease" --verify-tag \
            --title "pgha $GITHUB_REF_NAME" --notes-file notes.md dist/*
