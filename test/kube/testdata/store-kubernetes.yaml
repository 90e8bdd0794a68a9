# Two pods, and no other.
replicas: 2
proxy: {enabled: false}
store: {type: kubernetes}
