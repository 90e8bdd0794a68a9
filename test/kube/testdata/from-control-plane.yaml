# The default values of the Control Plane template, translated to this chart.
replicas: 3
credentials: {username: username, superuser: password}
database: test
resources: {requests: {cpu: 500m}, limits: {memory: 2Gi}}
persistence: {size: 10Gi}
access: {from: namespace}
etcd: {replicas: 3, resources: {requests: {cpu: 500m}, limits: {memory: 512Mi}}, persistence: {size: 10Gi}}
proxy: {replicas: 2, resources: {requests: {cpu: 100m}, limits: {memory: 128Mi}}}
synchronousMode: "off"
