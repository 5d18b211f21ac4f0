- hosts: localhost
  connection: local
  gather_facts: false
  module_defaults:
    group/kubernetes.core.k8s: {kubeconfig: "{{ kubeconfig }}"}
  vars:
    deployment:
      apiVersion: apps/v1
      kind: Deployment
      metadata: {name: web, namespace: ansible}
      spec:
        selector: {matchLabels: {app: web}}
        template:
          metadata: {labels: {app: web}}
          spec: {containers: [{name: web, image: "web:1"}]}
  tasks:
    - kubernetes.core.k8s: {definition: "{{ deployment }}", apply: true, wait: true, wait_sleep: 1}
      register: first
    - kubernetes.core.k8s: {definition: "{{ deployment }}", apply: true}
      register: second
    - kubernetes.core.k8s_scale: {api_version: apps/v1, kind: Deployment, name: web, namespace: ansible, replicas: 2, wait_sleep: 1, wait_timeout: 60}
      register: scaled
    - kubernetes.core.k8s_info: {kind: Pod, namespace: ansible, label_selectors: [app=web]}
      register: pods
    - kubernetes.core.k8s_exec: {namespace: ansible, pod: "{{ pods.resources[0].metadata.name }}", command: echo hello}
      register: said
    - ansible.builtin.assert:
        that: [first.changed, not second.changed, scaled.changed, pods.resources | length == 2, said.stdout | trim == "hello"]
