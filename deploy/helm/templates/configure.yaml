# Members read `bootstrap.dcs` only when the cluster is created, so this job applies it to a cluster that exists.
# Its pod does not have the cluster's labels, because it is not a member.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-configure
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
    # PostSync would wait for healthy members, and these values may be what repairs them.
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 280
  template:
    spec:
      serviceAccountName: {{ .Release.Name | quote }}
      {{- include "patroni.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
      - name: configure
        {{- include "patroni.container" . | nindent 8 }}
        command: [sh, -c, {{ .Files.Get "files/configure" | toJson }}, configure]
        {{- include "patroni.configuration" . | nindent 8 }}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {cpu: "1", memory: 128Mi}
