# A Citus cluster: a coordinator (group 0) and two workers (groups 1 and 2), of three members each.
# All groups use the secret "demo", which you create as for ../kubernetes.
#   kubectl apply -k deploy/kubernetes-citus
#   kubectl exec demo-0-0 -- patronictl list
# The manifests are those of ../kubernetes, once for each group.
#
# To rename the cluster, replace "demo" here, in all subdirectories, and in ../kubernetes.
# To add a worker, copy worker-2, change its group number, and list the directory here.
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
