# Create the secret "demo" first, as docs/getting-started/kubernetes.md shows. Then: kubectl apply -k deploy/kubernetes
# To rename the cluster, replace "demo" in all files. Set the namespace here.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: default
resources:
- rbac.yaml
- services.yaml
- statefulset.yaml
- rollout.yaml
- policy.yaml
images:
# The image of this repository's Dockerfile, in a registry that your cluster can pull from.
- name: patroni
  newName: patroni
  newTag: latest
