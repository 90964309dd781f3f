# A Citus cluster: a coordinator (group 0) and two workers (groups 1 and 2), of three members each.
# All groups use the secret "demo", which you create as for ../kubernetes.
#   kubectl apply -k deploy/kubernetes-citus
#   kubectl exec demo-0-0 -- patronictl list
# The manifests are those of ../kubernetes, once for each group.
#
# To rename the cluster, replace "demo" here, in all subdirectories, and in ../kubernetes.
# To add a worker, copy worker-2, change its group number, list the directory here, and add the patches for its services.
# To use another database, set PATRONI_CITUS_DATABASE for all groups before the cluster is created.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: default
resources:
- coordinator
- worker-1
- worker-2
- services.yaml
images:
# The image of compose/citus.Dockerfile, in a registry that your cluster can pull from.
- name: patroni
  newName: patroni-citus
  newTag: latest
# The Endpoints of group 1 are `demo-1-config`, `demo-1-sync` and `demo-1-failover`, and their services need the same names.
patches:
- target: {kind: Service, name: demo-config-0}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-0-config"}]'
- target: {kind: Service, name: demo-sync-0}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-0-sync"}]'
- target: {kind: Service, name: demo-failover-0}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-0-failover"}]'
- target: {kind: Service, name: demo-config-1}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-1-config"}]'
- target: {kind: Service, name: demo-sync-1}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-1-sync"}]'
- target: {kind: Service, name: demo-failover-1}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-1-failover"}]'
- target: {kind: Service, name: demo-config-2}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-2-config"}]'
- target: {kind: Service, name: demo-sync-2}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-2-sync"}]'
- target: {kind: Service, name: demo-failover-2}
  options: {allowNameChange: true}
  patch: '[{"op": "replace", "path": "/metadata/name", "value": "demo-2-failover"}]'
