# Group 1: a worker. Its objects are named demo-1.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../kubernetes
nameSuffix: "-1"
labels:
- pairs: {citus-group: "1", citus-type: worker}
  # Extend only existing selectors. The primary's service must not get one.
  fields:
  - {kind: Service, path: spec/selector}
  - {kind: PodDisruptionBudget, path: spec/selector/matchLabels}
  - {kind: Deployment, path: spec/selector/matchLabels}
  - {kind: Deployment, path: spec/template/metadata/labels}
  - {kind: StatefulSet, path: spec/selector/matchLabels}
  - {kind: StatefulSet, path: spec/template/metadata/labels}
  - {kind: StatefulSet, path: spec/volumeClaimTemplates/metadata/labels}
  # At most one member of this group per node. Members of other groups may share the node.
  - kind: StatefulSet
    path: spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution/labelSelector/matchLabels
  - {kind: StatefulSet, path: spec/template/spec/topologySpreadConstraints/labelSelector/matchLabels}
patches:
- patch: |
    apiVersion: apps/v1
    kind: StatefulSet
    metadata:
      name: demo
    spec:
      template:
        spec:
          containers:
          - name: patroni
            env:
            - {name: PATRONI_CITUS_GROUP, value: "1"}
            - {name: PATRONI_CITUS_DATABASE, value: citus}
- target: {kind: Deployment}
  patch: '[{"op": "replace", "path": "/spec/template/spec/containers/0/args", "value": ["demo-1"]}]'
