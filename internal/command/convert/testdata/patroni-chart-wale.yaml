fullnameOverride: orders
etcd: {enable: true, host: etcd.example.com}
walE:
  enable: true
  scheduleCronJob: "00 03 * * *"
  retainBackups: 3
  s3Bucket: example-backups
  kubernetesSecret: bucket-keys
  backupThresholdMegabytes: 512
  backupThresholdPercentage: 25
env: {ALLOW_NOSSL: "true", PGVERSION: "16"}
