# The intended differences from Kubernetes 1.34. A pattern is searched in
# "KIND REQUEST PATH: Stoa VALUE, peer VALUE for BODY".
# With `diverges`, the stored objects then differ, and the sequence ends.

# A creator owns the structs that it sets. In Go, an empty object already has them. No conflict depends on it.
- pattern: '^(Deployment|Pod|Service) .*/Update/.*(\.\.|f:strategy): Stoa \{\}, peer absent'

# An Eviction and a TokenRequest are not stored, and so have no uid and no field owners.
- pattern: ' create-(eviction|token) (response|validating.object)\.(owners|metadata.uid|metadata.creationTimestamp)'

# Go writes some zero values and omits others. Every decoder reads both forms alike.
- pattern: ' create-token .*(boundObjectRef|validating.object.status.*): Stoa absent'
- pattern: '-scale (response|validating).*spec(.replicas)?: Stoa (0|absent), peer (absent|\{\}) '
- pattern: '^Widget .* validating.object.metadata.\w+: Stoa absent, peer (null|\{\}|\[\]) '

# A webhook sees that an eviction is a dry run, also if only its `deleteOptions` say so.
- pattern: ' create-eviction \w+\.(dryRun: Stoa true|options.dryRun\[0\]: Stoa "All")'

# A webhook sees the options of a deletion as the client sent them. Kubernetes completes them first.
- pattern: ' create-eviction validating.object.deleteOptions'
- pattern: '^Pod delete \w+\.options.gracePeriodSeconds: '

# Of two reasons to refuse a request, Stoa names the invalid value first.
- pattern: ' (apply-scale code: Stoa 422, peer 409|create-token code: Stoa 422, peer 404)'

# A defaulted number of replicas has no owner. Kubernetes invents one at the first apply of a Scale.
- pattern: ' apply-scale .*before-first-apply'
  diverges: true

# Who scales owns the number. Kubernetes forgets that if the number is 0, or had no owner before.
- pattern: '-scale stored.owners.\w/Update/.*f:replicas: Stoa \{\}, peer absent'
  diverges: true

# Two managers can share 0 replicas, like any other number. Kubernetes takes the second 0 for a change.
- pattern: ' apply-scale code: Stoa 200, peer 409.* for .*"replicas":0'
  diverges: true

# Replacing the status changes no metadata, and so no owner of it. Kubernetes drops the owners.
- pattern: '^Widget replace-status .*owners.*f:metadata.*peer absent'
  diverges: true

# `2.0` is `2`. Kubernetes refuses it at the paths of `scale` and in rules, and elsewhere counts it as a change.
- pattern: '^Widget .* code: .*peer 422.*(type|got) float64'
  diverges: true
- pattern: '^Widget .*metadata.generation: .* for .*\d\.0\b'
  diverges: true

# Kubernetes fails on its own intermediate result: a Scale that it cannot convert, or a map that became null.
- pattern: '^Widget apply\S* code: Stoa \d+, peer (500|422.*Invalid value: "null")'
  diverges: true

# An empty map is no change of an immutable ConfigMap that has none.
- pattern: '^ConfigMap .* code: Stoa 200, peer 422.*immutable.* for .*(\{\}|null)'
  diverges: true

# A map or list that an apply has removed has no owner. Kubernetes keeps the entry.
- pattern: ' apply .*owners.*f:(annotations|labels|finalizers|data|binaryData|resources|secrets|nodeSelector): Stoa absent, peer \{\}'
  diverges: true

# A custom resource keeps the empty list that was applied. Kubernetes drops it if it had entries.
- pattern: '^Widget apply \S+: Stoa \[\], peer absent'
  diverges: true
