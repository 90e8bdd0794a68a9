store:
  type: zookeeper
  zookeeper: {hosts: [zk-0.zk:2181, zk-1.zk:2181, zk-2.zk:2181]}
