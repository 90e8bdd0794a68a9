#!/usr/bin/env bash
# Builds the release files: packages, archives, SBOMs and checksums.
#
#     [VERSION=0.1.0] [ARCHES='amd64 arm64'] [FORMATS='deb rpm tar sbom'] tools/dist.sh [DIRECTORY]
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

readonly ROOT=$PWD PROGRAMS=(pgha-agent pgha-fencer pghactl)
: "${ARCHES:=amd64 arm64}" "${FORMATS:=deb rpm tar sbom}"
export VERSION=${VERSION:-$(tools/version.sh --release)} CGO_ENABLED=0
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

out=$(realpath -m "${1:-dist}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$out"
rm -f "$out"/pgha*.{deb,rpm,tar.gz,cdx.json} "$out/SHA256SUMS"

# tool NAME builds a tool that tools/release/go.mod pins, and prints its path.
tool() { go -C "$ROOT/tools/release" tool -n "$1"; }

# pgha-dump is a separate module. It has no man page and no completions.
readonly DUMP_MODULE=(-C cmd/pgha-dump -tags disable_grpc_modules)

build() { # ARCH
    [ ! -d "$work/$1" ] || return 0
    local flags=(-trimpath -buildvcs=false -o "$work/$1/" -ldflags "-s -w -X github.com/pgha/pgha/internal/base/buildinfo.version=$VERSION")
    GOOS=linux GOARCH=$1 go build "${flags[@]}" "${PROGRAMS[@]/#/./cmd/}"
    GOOS=linux GOARCH=$1 go build "${DUMP_MODULE[@]}" "${flags[@]}" .
}

# The programs are linked statically, so the licenses of all linked modules must accompany them.
third_party_licenses() {
    local module dir file format='{{with .Module}}{{if not (or .Main .Replace)}}{{.Path}} {{.Dir}}{{end}}{{end}}'
    { go list -deps -f "$format" "${PROGRAMS[@]/#/./cmd/}" && go list "${DUMP_MODULE[@]}" -deps -f "$format" .; } |
        sort -u | cat - <(echo "Go $(go env GOROOT)") | while read -r module dir; do
        for file in "$dir"/{LICEN[CS]E,COPYING,NOTICE}*; do
            [ ! -f "$file" ] || printf '==> %s: %s <==\n\n%s\n\n' "$module" "${file##*/}" "$(cat "$file")"
        done
    done
    for file in internal/feature/ui/third_party/*.LICENSE; do # scripts that the web UI embeds
        printf '==> %s <==\n\n%s\n\n' "${file##*/}" "$(cat "$file")"
    done
}

# stage DIRECTORY collects the files that do not depend on the architecture.
stage() {
    local native program shell
    native=$(go env GOHOSTARCH)
    build "$native"
    mkdir -p "$1"/{bin,completions,examples,man,systemd}
    cp LICENSE README.md CHANGELOG.md "$1"
    cp deploy/systemd/* "$1/systemd"
    cp deploy/examples/*.yml deploy/haproxy/haproxy.cfg deploy/haproxy/pgha.lua "$1/examples"
    mkdir "$1"/{prometheus,grafana}
    cp deploy/prometheus/{alerts.yml,prometheus.yml,exporter-queries.yml,monitor-role.sql,postgres-exporter.env} "$1/prometheus"
    cp -r deploy/grafana/{dashboards,provider.yml} "$1/grafana"
    third_party_licenses >"$1/THIRD_PARTY_LICENSES"
    for program in pgha-agent pghactl; do # users do not run pgha-fencer
        gzip -9n <"deploy/package/man/$program.1" >"$1/man/$program.1.gz"
        for shell in bash zsh fish; do
            "$work/$native/$program" completion $shell >"$1/completions/$program.$shell"
        done
    done
    chmod -R u=rwX,go=rX "$1"
    ln -s pghactl "$1/bin/kubectl-pgha"
    ln -s pghactl "$1/bin/kubectl_complete-pgha"
}

package() { # FORMAT FILE
    local nfpm
    nfpm=$(tool nfpm)
    (cd "$work/pgha" && "$nfpm" package --config ../package/nfpm.yaml --packager "$1" --target "$out/$2" >/dev/null)
}

stage "$work/pgha"
cp -r deploy/package "$work"
for arch in $ARCHES; do
    case $arch in
        amd64) rpm_arch=x86_64 ;;
        arm64) rpm_arch=aarch64 ;;
        *) echo "ARCHES: unknown architecture \"$arch\": use amd64 or arm64" >&2 && exit 1 ;;
    esac
    export ARCH=$arch
    build "$arch"
    cp "$work/$arch"/* "$work/pgha/bin"
    for format in $FORMATS; do
        case $format in
            deb) package deb "pgha_${VERSION}_$arch.deb" ;;
            rpm) package rpm "pgha-$VERSION.$rpm_arch.rpm" ;;
            tar)
                name=pgha_${VERSION}_linux_$arch
                tar -C "$work" -c --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
                    --transform "s,^pgha,$name,S" pgha | gzip -n >"$out/$name.tar.gz" # S: not in link targets
                ;;
            sbom)
                for program in "${PROGRAMS[@]}" pgha-dump; do
                    "$(tool cyclonedx-gomod)" bin -json -std -noserial -notimestamp -version "v$VERSION" \
                        -output "$out/${program}_${VERSION}_linux_$arch.cdx.json" "$work/$arch/$program"
                done
                ;;
            *) echo "FORMATS: unknown format \"$format\": use deb, rpm, tar or sbom" >&2 && exit 1 ;;
        esac
    done
done
cd "$out"
sha256sum pgha* | tee SHA256SUMS
