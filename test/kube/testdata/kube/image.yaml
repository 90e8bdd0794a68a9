# The image that tools/kube.sh loads onto the nodes.
image: {repository: localhost/pgha, tag: latest}
