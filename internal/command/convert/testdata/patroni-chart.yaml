replicaCount: 5
image: {repository: registry.example.com/spilo, tag: "3.2", pullPolicy: IfNotPresent}
credentials: {superuser: first-password, admin: 0123456789, standby: third-password}
kubernetes: {dcs: {enable: true}, configmaps: {enable: false}}
etcd: {enable: false, deployChart: false, host: null, discovery: null}
zookeeper: {enable: false, deployChart: false, hosts: null}
walE: {enable: false, scheduleCronJob: "30 02 * * *", retainBackups: 2}
resources: {}
nodeSelector: {disk: fast}
tolerations: []
affinity: {}
persistentVolume: {accessModes: [ReadWriteOnce], annotations: {}, mountPath: /home/postgres/pgdata, size: 2Gi, subPath: ""}
rbac: {create: true}
serviceAccount: {create: true, name: null}
