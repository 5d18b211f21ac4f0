# A web app that loses no request when it is rolled out, and goes on serving when the new version is broken. Break it:
#   kubectl set env deployment/careful START=/bin/missing
apiVersion: apps/v1
kind: Deployment
metadata:
  name: careful
spec:
  replicas: 2
  progressDeadlineSeconds: 15
  strategy: {rollingUpdate: {maxUnavailable: 0}}
  selector: {matchLabels: {app: careful}}
  template:
    metadata: {labels: {app: careful}}
    spec:
      containers:
      - name: web
        image: web:1
        command: [sh, -c, exec $START]
        env: [{name: START, value: /bin/start}]
        terminationMessagePolicy: FallbackToLogsOnError
        readinessProbe: {httpGet: {path: /healthy, port: 80}, periodSeconds: 1}
        # nginx drops what it is answering when it gets SIGTERM.
        lifecycle: {preStop: {exec: {command: [sleep, "1"]}}}
---
apiVersion: v1
kind: Service
metadata:
  name: careful
spec:
  selector: {app: careful}
  ports: [{port: 80}]
