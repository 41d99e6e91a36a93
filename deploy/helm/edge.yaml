# For a region that only dials out: docs/scaling.md#a-region-behind-nat
# Give it as a second --values, after region.yaml. The other regions mark this one `dials-in`.
config:
  link: {listen: "127.0.0.1:7400"} # nothing outside a pod reaches it
link:
  regionService: false
  podServices: false
