"""KEDA and the HPA choose the number of workers."""

import base64
import time

from house import is_ready

from .studio import LEASE_S, STEADY_S, Studio, numbered, scenario


@scenario("keda-backlog-shared", shared=True)
@scenario("keda-backlog")
def backlog(studio: Studio) -> str:
    """Workers go 0, 6, 2, 0 through a rollout and an eviction: idle pods first, each job once"""
    studio.start()
    studio.send(*numbered(8))
    sent = time.monotonic()
    studio.wait("a replica", studio.replicas)
    woken_s = time.monotonic() - sent
    studio.finish(*(event.job for event in studio.wait_events("started", 6)))
    busy = {event.pod for event in studio.wait_events("started", 8)[6:]}
    studio.wait_pods(2)
    studio.expect("the busy pods stay", studio.pods().keys() == busy)

    studio.kubectl("rollout", "restart", f"deployment/{studio.group}")
    studio.wait("the rollout", lambda: busy <= studio.pods(terminating=True).keys())
    studio.evict(*studio.begin("evicted"))
    studio.begin("late")
    studio.stays("the jobs go on", studio.undisturbed, LEASE_S)
    studio.finish_each_once(10)
    studio.wait("no pod", lambda: not studio.pods() and not studio.pods(terminating=True))
    studio.expect("a healthy group", studio.condition("consumergroups", "Degraded") == "False")
    return f"woken within {woken_s:.0f} s"


@scenario("keda-rollout")
def rollout(studio: Studio) -> None:
    """Jobs that terminating workers finish ask for no replica"""
    studio.start()
    busy = set(studio.begin(*numbered(3)))
    studio.kubectl("rollout", "restart", f"deployment/{studio.group}")
    studio.wait("the rollout", lambda: busy <= studio.pods(terminating=True).keys())
    studio.wait("no replica", lambda: studio.replicas() == 0, 120)
    studio.wait(
        "the idle pods end",
        lambda: not studio.pods() and studio.pods(terminating=True).keys() == busy,
    )
    studio.begin("late")
    studio.stays("one replica", lambda: studio.replicas() == 1, STEADY_S)
    studio.finish_each_once(4)


@scenario("keda-unready")
def unready(studio: Studio) -> None:
    """A scale-down waits while Kubernetes would remove a busy pod that is not ready"""
    studio.worker["readinessProbe"] = {
        "exec": {"command": ["sh", "-c", 'test ! -e "$HOSTNAME.unready"']},
        "periodSeconds": 5,
        "timeoutSeconds": 30,
        "failureThreshold": 1,
    }
    studio.start()
    busy, _ = studio.begin("long", "short")
    studio.wait_pods(2)
    (fault := studio.folder / f"{busy}.unready").touch()
    studio.wait("it is not ready", lambda: not is_ready(studio.pods()[busy]))
    studio.finish("short")
    studio.stays("the busy pod stays", lambda: busy in studio.pods(), LEASE_S)
    fault.unlink()
    studio.wait("the idle pod leaves", lambda: studio.pods().keys() == {busy})
    studio.finish_each_once(2)


@scenario("keda-message-group", shared=True)
def message_group(studio: Studio) -> None:
    """A steady flow into one message group keeps one worker"""
    studio.specs["Topic"]["messageType"] = "FIFO"
    studio.specs["ConsumerGroup"]["orderly"] = True
    studio.start()
    studio.send(*numbered(30), option="--message-group=one")
    studio.wait_events("started", 1)
    for number in range(25):
        studio.send(f"more-{number}", option="--message-group=one")
        studio.stays("one replica", lambda: studio.replicas() == 1, 3)


@scenario("keda-wake")
def wake(studio: Studio) -> None:
    """No worker runs during a delay or before a retry, and the end of each wakes one"""
    studio.specs["Topic"]["messageType"] = "DELAY"
    studio.specs["ConsumerGroup"]["retry"] = {"maxTimes": 1, "delaysMs": [75_000]}
    studio.start()
    studio.send("flaky", option="--delay=30s")
    studio.stays("no replica", lambda: studio.replicas() == 0, 20)
    studio.wait_events("failed", 1)
    studio.wait("no replica before the retry", lambda: studio.replicas() == 0, 70)
    studio.expect("the retry", studio.wait_events("started", 2)[1].attempt == "2")


@scenario("keda-scaled-job", files=("keda/scaled-job.yaml",))
def scaled_job(studio: Studio) -> None:
    """A ScaledJob gives each job a pod, also while others run, and all its Jobs complete"""
    studio.start_servers()
    studio.create("ScaledJob")
    pods = studio.begin("first", "second")
    studio.change("scaledjobs", maxReplicaCount=5)
    pods += studio.begin("third")
    studio.stays("a pod for each job", lambda: sorted(studio.pods()) == sorted(pods), 25)
    studio.finish_each_once(3)
    spare = {"metadata": {"name": "idle"}, "spec": studio.specs["ScaledJob"]["jobTargetRef"]}
    studio.api.create("jobs", studio.name, spare)
    studio.wait(
        "all Jobs complete, the idle one too",
        lambda: all(job["status"].get("succeeded") for job in studio.api.list("jobs", studio.name)),
    )


@scenario("keda-all-at-once")
def all_at_once(studio: Studio) -> None:
    """A ScaledObject that is applied before its Proxy and group exist scales once they do"""
    studio.create("ScaledObject", "Deployment")
    studio.start_servers()
    studio.begin(*numbered(2))
    studio.finish_each_once(2)


@scenario("keda-access")
def access(studio: Studio) -> None:
    """KEDA scales through TLS with the worker's keys, and the HPA follows a change of slots"""
    key, certificate = studio.folder / "key", studio.folder / "certificate"
    request = f"req -x509 -newkey rsa -nodes -subj /CN=e2e -addext subjectAltName=DNS:{studio.host}"
    studio.cluster.command("openssl", *request.split(), "-keyout", key, "-out", certificate)
    studio.kubectl("create", "secret", "tls", "tls", f"--key={key}", f"--cert={certificate}")
    manifest = f"""
apiVersion: waybill.dev/v1alpha1
kind: User
metadata: {{name: worker}}
spec:
  brokerRef: {{name: main}}
  permissions: [{{topic: {studio.topic}, actions: [PUB, SUB]}}, {{group: {studio.group}}}]
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata: {{name: tls}}
spec: {{secretTargetRef: [{{parameter: caCert, name: tls, key: tls.crt}}]}}
"""
    studio.cluster.apply(manifest, studio.name)
    studio.specs["Proxy"]["accessControl"] = {"authentication": True}
    studio.specs["Proxy"]["tls"] = {"secretName": "tls"}
    studio.trigger["authenticationRef"] = {"name": "tls"}
    variables = {"accessKey": "WAYBILL_ACCESS_KEY", "secretKey": "WAYBILL_SECRET_KEY"}
    for field, variable in variables.items():
        source = {"secretKeyRef": {"name": "worker-credentials", "key": field}}
        studio.worker["env"].append({"name": variable, "valueFrom": source})
        studio.trigger["metadata"][f"{field}FromEnv"] = variable
    studio.start()
    secret = studio.get("secrets", "worker-credentials")["data"]
    for field, variable in variables.items():
        studio.credentials.append(f"{variable}={base64.b64decode(secret[field]).decode()}")
    studio.begin(*numbered(2))

    def target() -> str:
        autoscaler = studio.get("horizontalpodautoscalers", f"keda-hpa-{studio.group}")
        return str(autoscaler["spec"]["metrics"][0]["external"]["target"]["averageValue"])

    studio.change("consumergroups", limits={"slots": 4})
    studio.wait("the HPA's target is 4", lambda: target() == "4")
