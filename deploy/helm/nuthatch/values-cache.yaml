# A cache of disposable data, which recovers and shrinks without an operator.
config:
  preset: cache
  appendonly: "no"
  # The policy in values.yaml would override the preset's.
  maxmemory-policy: allkeys-adaptive
