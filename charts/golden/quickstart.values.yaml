# The quickstart resources, in their own namespace.
quickstart: {enabled: true, namespace: trial, name: first, storage: 2Gi, storageClass: fast, topic: greetings, group: readers}
