# Helm values for kube-prometheus-stack. The agent does the work of these components, so their Services would select no pods,
# and the chart's alerts would report them as down.
kubeControllerManager: {enabled: false}
kubeScheduler: {enabled: false}
kubeProxy: {enabled: false}
kubeEtcd: {enabled: false}
coreDns: {enabled: false}
