{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace .Release.Name).data | default dict }}
{{- $admin := randAlphaNum 40 }}{{ $worker := randAlphaNum 40 -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
  # Keep the Secret on uninstall, because the volumes are also kept and need the same keys.
  annotations: { helm.sh/resource-policy: keep }
type: Opaque
data:
  {{- if $old }}
  {{- toYaml $old | nindent 2 }}
  {{- else }}
  api-keys.json: {{ dict "keys" (list (dict "key" $admin "role" "admin" "name" "admin")
    (dict "key" $worker "role" "worker" "workers" (printf "%s-worker-*" .Release.Name))) | toJson | b64enc }}
  admin-key: {{ $admin | b64enc }}
  worker-key: {{ $worker | b64enc }}
  cluster-secret: {{ randAlphaNum 40 | b64enc }}
  {{- end }}
{{- end }}
