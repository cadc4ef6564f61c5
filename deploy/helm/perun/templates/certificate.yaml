{{- if .Values.tls.issuerRef -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "perun.selector" . | nindent 4 }}
spec:
  secretName: {{ required "tls.issuerRef requires tls.secretName" .Values.tls.secretName | quote }}
  issuerRef:
    {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  {{- if eq .Values.tls.clientAuth "required" }}
  usages: [digital signature, key encipherment, server auth, client auth]
  {{- end }}
  dnsNames:
    - localhost  # For kubectl port-forward.
    - {{ .Release.Name }}
    - {{ .Release.Name }}.{{ .Release.Namespace }}.svc
    - "*.{{ include "perun.workerDomain" . }}"
    {{- /* Cover the largest cluster, so that a new coordinator need not wait for a new certificate. */}}
    {{- range until 7 }}
    - {{ $.Release.Name }}-coordinator-{{ add1 . }}.{{ $.Release.Name }}-coordinator
    {{- end }}
{{- end }}
