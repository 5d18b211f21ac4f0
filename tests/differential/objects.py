"""Small valid objects for the scenarios. The arguments are more members, in YAML's flow style."""

import flow


def merged(base, more):
    """`more` laid over `base`, as a merge patch is."""
    if not isinstance(base, dict) or not isinstance(more, dict):
        return more
    return base | {key: merged(base.get(key), value) for key, value in more.items()}


def members(text):
    return flow.parse(f"{{{text}}}")


def thing(kind, name="a", more=""):
    """`kind` is `apps/v1/Deployment` or the like."""
    version, kind = kind.rsplit("/", 1)
    return merged({"apiVersion": version, "kind": kind, "metadata": {"name": name}}, members(more))


def config_map(name="a", more=""):
    return thing("v1/ConfigMap", name, more)


def pod_spec(spec="", container=""):
    return {"schedulerName": "none", "containers": [{"name": "c", "image": "web:1"} | members(container)]} | members(spec)


def pod(name="a", spec="", container="", more=""):
    return thing("v1/Pod", name, more) | {"spec": {"automountServiceAccountToken": False} | pod_spec(spec, container)}


def workload(kind="Deployment", name="a", spec="", container="", more=""):
    template = {"metadata": {"labels": {"app": name}}, "spec": pod_spec(spec, container)}
    return merged(thing(f"apps/v1/{kind}", name) | {"spec": {"selector": {"matchLabels": {"app": name}}, "template": template}}, members(more))


def job(name="a", more=""):
    return merged(thing("batch/v1/Job", name) | {"spec": {"template": {"spec": pod_spec("restartPolicy: Never")}}}, members(more))


def cron_job(name="a", more=""):
    spec = {"schedule": "0 0 1 1 *", "jobTemplate": {"spec": job()["spec"]}}
    return merged(thing("batch/v1/CronJob", name) | {"spec": spec}, members(more))


def service(name="a", spec=""):
    return thing("v1/Service", name) | {"spec": members("ports: [{port: 80}]") | members(spec)}


def claim(name="a", spec=""):
    usual = members("accessModes: [ReadWriteOnce], storageClassName: slow, resources: {requests: {storage: 1Gi}}")
    return thing("v1/PersistentVolumeClaim", name) | {"spec": usual | members(spec)}


def definition(plural, schema, version="", spec=""):
    """A CustomResourceDefinition in a group of the run. Its kind is the singular, capitalised."""
    first = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": flow.parse(schema)}} | members(version)
    names = {"plural": plural, "kind": plural[:-1].capitalize()}
    usual = {"group": "zzrun.example.net", "scope": "Namespaced", "names": names, "versions": [first]}
    return thing("apiextensions.k8s.io/v1/CustomResourceDefinition", f"{plural}.zzrun.example.net") | {"spec": usual | members(spec)}


def custom(plural, name="a", more="", version="v1"):
    return thing(f"zzrun.example.net/{version}/{plural[:-1].capitalize()}", name, more)


def define(session, body, keep="spec"):
    """Creates a definition and waits until it is served. Returns its path."""
    spec = body["spec"]
    if session.create(f"define {spec['names']['plural']}", body, keep=keep).code == 201:
        session.until(session.path(body), lambda response: "Established" in true_conditions(response.body))
        session.until(f"/apis/{spec['group']}/v1/{spec['names']['plural']}", lambda response: response.code == 200)
    return session.path(body)


def true_conditions(body):
    return sorted(c["type"] for c in (body.get("status") or {}).get("conditions") or [] if c["status"] == "True")


def generation(body):
    return {"generation": body["metadata"].get("generation")}


def rewrite(session, name, path, more="", subresource="", **options):
    """Reads an object and writes it back with more members, again if a controller came between."""
    for _ in range(20):
        body = merged(session.get(None, path).body, members(more))
        session.answers.pop(name, None)
        response = session.ask(name, "PUT", path + subresource, body, **options)
        if response.code != 409:
            break
    return response
