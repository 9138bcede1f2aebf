//! Upgrades and rollbacks keep the quorum, with the real Helm, API server and controllers. The test does the kubelet's
//! work: it says which pods are ready. The tag of a pod's image shows which revision it runs.

use anyhow::{Result, ensure};
use kvd_kit::wait;
use serde_json::json;

use super::kubernetes::{Kubernetes, PODS};

const CONTROLLER: &str = "system:serviceaccount:kube-system:statefulset-controller";

#[test]
fn no_rollout_takes_the_quorum() -> Result<()> {
    let kubernetes = Kubernetes::start()?;
    rollouts(&kubernetes).map_err(|error| {
        let state = kubernetes.state().unwrap_or_else(|error| error.to_string());
        error.context(state).context(kubernetes.logs())
    })
}

fn rollouts(kubernetes: &Kubernetes) -> Result<()> {
    kubernetes.run("helm", "install kvd released --set-string image.tag=1")?;
    (0..3).try_for_each(|pod| kubernetes.starts(pod, "1"))?;

    // A member is down before the upgrade.
    kubernetes.set_ready(0, false)?;
    kubernetes.refuses("2")?;
    kubernetes.set_ready(0, true)?;

    // A member goes down during the rollout.
    kubernetes.upgrade("--set-string image.tag=2")?;
    kubernetes.has(2, "2")?;
    kubernetes.guards(1)?;
    kubernetes.set_ready(0, false)?;
    kubernetes.set_ready(2, true)?;
    kubernetes.waits_before(1, "1")?;
    kubernetes.refuses("3")?;
    // Replacing a lost volume needs this setting, which restarts no member.
    kubernetes.upgrade("--set config.initialClusterState=existing")?;
    kubernetes.set_ready(0, true)?;
    kubernetes.resumes(1, "2")?;
    kubernetes.starts(0, "2")?;

    // The last pod does not start, neither after an attempt to mend it. Revision 3 has the tag 2.
    for tag in ["wrong", "still-wrong"] {
        kubernetes.upgrade(&format!("--set-string image.tag={tag}"))?;
        kubernetes.has(2, tag)?;
    }
    kubernetes.run("helm", "rollback kvd 3")?;
    kubernetes.starts(2, "2")?;

    // A rollback renders no template, and this one leads to a chart without the policy.
    kubernetes.set_ready(0, false)?;
    kubernetes.guards(2)?;
    kubernetes.run("kubectl", "delete events --all --wait=false")?;
    kubernetes.run("helm", "rollback kvd 1")?;
    kubernetes.waits_before(2, "2")?;
    kubernetes.run(
        "kubectl",
        "get validatingadmissionpolicy,validatingadmissionpolicybinding kvd.default",
    )?;

    // Only an upgrade mends the member that is down.
    kubernetes.upgrade("--set-string image.tag=4 --set deployment.upgradeWhileDown=true")?;
    kubernetes.run("kubectl", "delete pod kvd-0 --wait=false")?;
    for pod in [0, 2, 1] {
        kubernetes.resumes(pod, "4")?;
    }

    // A deletion that has begun has used the budget up, and must still end. The finalizer holds it in that state.
    kubernetes
        .run("kubectl", r#"patch pod kvd-2 -p {"metadata":{"finalizers":["kvd.test/hold"]}}"#)?;
    kubernetes.run("kubectl", "delete pod kvd-2 --wait=false")?;
    kubernetes.guards(1)?;
    kubernetes.try_deletion(2)?;
    kubernetes.run("kubectl", r#"patch pod kvd-2 -p {"metadata":{"finalizers":null}}"#)?;
    kubernetes.starts(2, "4")?;

    kubernetes.run("kubectl", "scale statefulset kvd --replicas=0")?;
    wait::until("all pods are gone", || Ok(kubernetes.call(PODS, &[])?["items"] == json!([])))?;

    kubernetes
        .upgrade("--set deployment.admissionPolicy=false,config.initialClusterState=existing")?;
    let policies = "get validatingadmissionpolicy,validatingadmissionpolicybinding --output=name";
    let left = kubernetes.run("kubectl", policies)?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

impl Kubernetes {
    /// Lists the pods and budgets, which explain why a rollout waits.
    fn state(&self) -> Result<String> {
        self.run(
            "kubectl",
            "get pods,poddisruptionbudgets --output=custom-columns=NAME:.metadata.name,\
             DELETED:.metadata.deletionTimestamp,IMAGE:.spec.containers[0].image,STATUS:.status",
        )
    }

    fn upgrade(&self, flags: &str) -> Result<()> {
        self.run("helm", &format!("upgrade kvd chart/ --reuse-values {flags}")).map(drop)
    }

    fn refuses(&self, tag: &str) -> Result<()> {
        let result = self.upgrade(&format!("--set-string image.tag={tag}"));
        let says_why = |error: &anyhow::Error| error.to_string().contains("not ready: kvd-0.");
        ensure!(result.as_ref().is_err_and(says_why), "{result:?}");
        Ok(())
    }

    fn set_ready(&self, pod: usize, is_ready: bool) -> Result<()> {
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
        let patch = json!({"status": {"phase": "Running", "conditions": [ready]}}).to_string();
        let flags = ["-XPATCH", "-HContent-Type: application/merge-patch+json", "--data", &patch];
        self.curl(&format!("{PODS}/kvd-{pod}/status"), &flags).map(drop)
    }

    fn ensure_tag(&self, pod: usize, tag: &str) -> Result<()> {
        let found = self.call(&format!("{PODS}/kvd-{pod}"), &[])?;
        let image = &found["spec"]["containers"][0]["image"];
        ensure!(*image == format!("kvd:{tag}"), "kvd-{pod} runs {image}");
        Ok(())
    }

    /// Waits until the controller has created the pod with this tag.
    fn has(&self, pod: usize, tag: &str) -> Result<()> {
        wait::ok(&format!("kvd-{pod} has the tag {tag}"), || self.ensure_tag(pod, tag))
    }

    /// The same, and makes the pod ready.
    fn starts(&self, pod: usize, tag: &str) -> Result<()> {
        self.has(pod, tag)?;
        self.set_ready(pod, true)
    }

    /// The same after a refusal. The controller does not watch the budget, and doubles its pause with each refusal, so
    /// this wakes it as the chart's manual says.
    fn resumes(&self, pod: usize, tag: &str) -> Result<()> {
        let mut attempt = 0;
        wait::ok(&format!("the rollout gives kvd-{pod} the tag {tag}"), || {
            attempt += 1;
            self.run("kubectl", &format!("annotate --overwrite statefulset kvd retry={attempt}"))?;
            self.ensure_tag(pod, tag)
        })?;
        self.set_ready(pod, true)
    }

    /// Deletes this pod as the controller, in a dry run.
    fn try_deletion(&self, pod: usize) -> Result<()> {
        let user = format!("-HImpersonate-User: {CONTROLLER}");
        self.curl(&format!("{PODS}/kvd-{pod}?dryRun=All"), &["-XDELETE", &user]).map(drop)
    }

    /// Waits until the API server would refuse to delete this pod, because it learns of policies and budgets late.
    fn guards(&self, pod: usize) -> Result<()> {
        wait::until("the policy is in force", || {
            let deleted = self.try_deletion(pod);
            Ok(deleted.is_err_and(|error| error.to_string().contains("the rollout waits")))
        })
    }

    /// Waits until the controller has tried to delete this pod in vain. The pod must keep its tag.
    fn waits_before(&self, pod: usize, tag: &str) -> Result<()> {
        let path = "/api/v1/namespaces/default/events?fieldSelector=reason=FailedDelete";
        wait::until("the controller waits", || {
            self.ensure_tag(pod, tag)?;
            Ok(self.curl(path, &[])?.contains(&format!("delete Pod kvd-{pod} ")))
        })
    }
}
