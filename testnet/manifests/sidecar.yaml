# A job with helpers: an init container writes a page, a sidecar serves it for as long as the work takes, and the work fetches it.
apiVersion: batch/v1
kind: Job
metadata:
  name: sidecar
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      initContainers:
      - name: prepare
        image: web:1
        command: [sh, -c, echo prepared >/www/page]
        volumeMounts: [{name: pages, mountPath: /www}]
      - name: serve
        image: web:1
        restartPolicy: Always
        startupProbe: {httpGet: {path: /page, port: 80}, periodSeconds: 1, failureThreshold: 30}
        volumeMounts: [{name: pages, mountPath: /www}]
      containers:
      - name: work
        image: web:1
        command: [curl, -fsS, http://127.0.0.1/page]
      volumes: [{name: pages, emptyDir: {}}]
