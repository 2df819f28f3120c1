# The README's tour: you act as the scheduler of an external framework.
#
#   stoa apply -f manifests/examples/tour.yaml
#   stoa get offers
#   stoa offer accept --task train
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: ml}, spec: {weight: 3}}
---
apiVersion: stoa.dev/v1
kind: Framework                      # a scheduler of your own, which gets offers
metadata: {name: trainer}
spec: {pool: ml, scheduler: External, offerTimeout: 1h}
---
apiVersion: stoa.dev/v1
kind: Reservation                    # resources of one agent that only this pool may use
metadata: {name: training}
spec: {pool: ml, resources: {cpus: "0.5", mem: 128Mi}}
---
apiVersion: stoa.dev/v1
kind: Task                           # pending until its framework accepts an offer for it
metadata: {name: train}
spec: {framework: trainer, command: [echo, trained], resources: {cpus: "0.5", mem: 64Mi}}
