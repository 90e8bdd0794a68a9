#!/usr/bin/env bash
# Prints the path of a program that the Kubernetes tests need, and installs the program first if necessary.
#
#     kube-tools.sh helm | kubectl | kubelet | kube-... | coredns | kube-router
#
# A program on the PATH is used as it is. Otherwise it is installed once into $PGHA_KUBE_CACHE: kube-router is built
# from its Go module, and everything else comes from conda-forge.
set -euo pipefail

readonly CACHE=${PGHA_KUBE_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/pgha-kube}
readonly KUBERNETES=1.34.3 HELM=4.2.0 COREDNS=1.8.4
# This old release has known vulnerabilities. It runs only in network namespaces without outside connectivity.
readonly ROUTER=2.1.0
readonly PROGRAM=${1:?usage: $0 PROGRAM}

from_conda() { # DIRECTORY PACKAGE...
    local dir=$CACHE/$1
    if [ ! -e "$dir/installed" ]; then
        if ! command -v micromamba >/dev/null; then
            echo "$0: could not find $PROGRAM: put it on the PATH, or install micromamba to get it from conda-forge" >&2
            exit 1
        fi
        echo "installing ${*:2} from conda-forge" >&2
        rm -rf "$dir"
        micromamba create --yes --quiet --no-rc --root-prefix "$CACHE/packages" --prefix "$dir" \
            --override-channels --channel conda-forge "${@:2}" >&2
        touch "$dir/installed"
    fi
    echo "$dir/bin/$PROGRAM"
}

build_router() {
    local dir=$CACHE/kube-router-$ROUTER package=github.com/cloudnativelabs/kube-router/v2/cmd/kube-router
    if [ ! -x "$dir/kube-router" ]; then
        echo "building kube-router $ROUTER; this takes several minutes" >&2
        mkdir -p "$dir" && cd "$dir"
        [ -e go.mod ] || go mod init router
        go get -tool "$package@v$ROUTER"
        go build -ldflags '-s -w' -o . "$package"
    fi
    echo "$dir/kube-router"
}

command -v "$PROGRAM" && exit
case $PROGRAM in
    helm) from_conda "helm-$HELM" "kubernetes-helm=$HELM" ;;
    coredns) from_conda "coredns-$COREDNS" "coredns=$COREDNS" ;;
    kube-router) build_router ;;
    kube*) from_conda "kubernetes-$KUBERNETES" "kubernetes-server=$KUBERNETES" "kubernetes-client=$KUBERNETES" ;;
    *) echo "$0: unknown program $PROGRAM" >&2 && exit 2 ;;
esac
