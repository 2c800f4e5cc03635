# The webhook's certificate from cert-manager, by an issuer of the cluster.
webhook:
  excludedNamespaces: [databases]
  timeoutSeconds: 3
  certManager: {enabled: true, issuerRef: {name: company, kind: ClusterIssuer}}
operator: {hostNetwork: true}
image: {pullSecrets: [{name: registry}]}
