# Proxies in front of Apache RocketMQ brokers, found through their name servers. See docs/interop.md
# for what is supported.
apiVersion: waybill.dev/v1alpha1
kind: Proxy
metadata:
  name: apache
spec:
  nameServers:
    - namesrv-0.namesrv.rocketmq.svc:9876
    - namesrv-1.namesrv.rocketmq.svc:9876
  replicas: 1
  configuration:
    rocketMQClusterName: DefaultCluster
