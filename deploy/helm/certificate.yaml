# Lets cert-manager make and renew the Secret dwcp-link. All regions' issuers need the same CA.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: dwcp-link}
spec:
  secretName: dwcp-link
  issuerRef: {name: dwcp-ca}
  uris: ["dwcp://novacron/region/eu-west"] # the node's settings `cluster` and `region`
  usages: [digital signature, server auth, client auth]
