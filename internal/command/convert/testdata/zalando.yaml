apiVersion: acid.zalan.do/v1
kind: postgresql
metadata: {name: blog-db}
spec:
  teamId: home
  numberOfInstances: 2
  volume: {size: 20Gi, storageClass: local-path}
  enableMasterLoadBalancer: true
  users:
    blog_owner: [superuser, createdb]
  databases: {blog: blog_owner}
  postgresql: {version: "15"}
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: node-role.kubernetes.io/worker, operator: In, values: [worker]}]}]
