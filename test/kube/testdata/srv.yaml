etcd: {srv: example.com}
replicas: 2
synchronousMode: true
env: [{name: PATRONI_ETCD3_USERNAME, value: db}, {name: PATRONI_ETCD3_PASSWORD, valueFrom: {secretKeyRef: {name: mine, key: etcd}}}, {name: TZ, value: UTC}]
tls: {existingSecret: orders-tls}
