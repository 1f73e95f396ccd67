{{- $name := include "storectl.name" . }}
# It lacks the labels of the store's pods, so that no Service or budget selects it.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "storectl.pod" . | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: test
      {{- include "storectl.container" . | nindent 6 }}
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {cpu: 500m, memory: 64Mi}
      # The certificate need not name the single pods, and these requests carry no credentials.
      command:
        - sh
        - -c
        - |
          for number in $(seq 0 {{ sub .Values.replicas 1 }}); do
            host={{ $name }}-$number.{{ include "storectl.domain" . }}
            for check in ready declared; do
              url={{ include "storectl.scheme" . }}://$host:9000/-/$check
              curl --silent --show-error --fail --insecure --max-time 10 --retry 6 --retry-all-errors "$url" && continue
              echo "$url has failed. For the reason, run: kubectl exec {{ $name }}-$number -- storectl cluster status"
              exit 1
            done
          done
