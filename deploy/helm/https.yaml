# Lets the certificate in the Secret dwcp-link serve HTTP too. Give this file after region.yaml.
config:
  web:
    plain: false
    tls:
      ca: /etc/dwcp/secrets/dwcp-link/ca.pem
      cert: /etc/dwcp/secrets/dwcp-link/tls.crt
      key: /etc/dwcp/secrets/dwcp-link/tls.key
env: [{name: DWCP_CA, value: /etc/dwcp/secrets/dwcp-link/ca.pem}] # for commands in the pods
