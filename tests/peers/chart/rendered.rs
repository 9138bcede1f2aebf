//! The objects that Helm makes of the chart, and the pods that Kubernetes makes of them.

use std::fs;
use std::process::{Command, Output};

use anyhow::{Context as _, Result, ensure};
use kvd_kit::programs;
use serde_json::Value;

/// Runs a command of Helm on the chart, as the release `kvd`.
pub(super) fn helm(command: &[&str], settings: &str) -> Result<Output> {
    let program = programs::find("helm")?;
    let folder = tempfile::tempdir()?;
    let values = folder.path().join("values.yaml");
    fs::write(&values, settings)?;
    let chart = programs::workspace().join("server/packaging/helm");
    Ok(Command::new(program).args(command).arg(chart).arg("--values").arg(values).output()?)
}

/// All objects, as text and parsed.
pub(super) struct Rendered {
    pub(super) documents: Vec<(String, Value)>,
}

impl Rendered {
    /// Renders the chart with these settings.
    pub(super) fn new(settings: &str) -> Result<Self> {
        let output = helm(&["template", "kvd"], settings)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && errors.trim().is_empty(), "{settings}: {errors}");
        let text = String::from_utf8(output.stdout)?;
        let documents = text.split("---\n").filter(|document| !document.trim().is_empty());
        let parse = |document: &str| Ok((document.to_owned(), serde_saphyr::from_str(document)?));
        Ok(Self { documents: documents.map(parse).collect::<Result<_>>()? })
    }

    pub(super) fn all(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.documents.iter().map(|(_, object)| object).filter(move |object| object["kind"] == kind)
    }

    pub(super) fn first(&self, kind: &str) -> Result<&Value> {
        self.all(kind).next().with_context(|| format!("there is no {kind}"))
    }

    pub(super) fn pod_template(&self) -> Result<&Value> {
        Ok(&self.first("StatefulSet")?["spec"]["template"])
    }

    /// All pods of the StatefulSet.
    pub(super) fn pods(&self) -> Result<Vec<Pod>> {
        let replicas = self.first("StatefulSet")?["spec"]["replicas"].as_u64();
        (0..replicas.context("replicas")?).map(|at| self.pod(at)).collect()
    }

    /// A pod of the gateway.
    pub(super) fn gateway(&self) -> Result<Pod> {
        let container = &self.first("Deployment")?["spec"]["template"]["spec"]["containers"][0];
        let words = serde_json::from_value(container["command"].clone())?;
        Ok(Pod { name: "gateway".to_owned(), words, environment: Vec::new() })
    }

    fn pod(&self, at: u64) -> Result<Pod> {
        self.container(at, "containers")
    }

    /// The first of a pod's `containers` or `initContainers`.
    pub(super) fn container(&self, at: u64, list: &str) -> Result<Pod> {
        let set = self.first("StatefulSet")?;
        let name = format!("{}-{at}", text(&set["metadata"]["name"])?);
        let container = &set["spec"]["template"]["spec"][list][0];
        let mut pod = Pod { name, words: Vec::new(), environment: Vec::new() };
        for variable in container["env"].as_array().context("env")? {
            let value = match variable.get("value") {
                Some(value) => pod.expand(text(value)?)?,
                None => self.value_from(&variable["valueFrom"], &pod.name)?,
            };
            pod.environment.push((text(&variable["name"])?.to_owned(), value));
        }
        let words = container["command"].as_array().context("command")?;
        pod.words = words.iter().map(|word| pod.expand(text(word)?)).collect::<Result<_>>()?;
        Ok(pod)
    }

    fn value_from(&self, source: &Value, pod: &str) -> Result<String> {
        if source["fieldRef"]["fieldPath"] == "metadata.name" {
            return Ok(pod.to_owned());
        }
        let wanted = &source["configMapKeyRef"];
        let map = self.all("ConfigMap").find(|map| map["metadata"]["name"] == wanted["name"]);
        let map = map.with_context(|| format!("nothing has {source}"))?;
        Ok(text(&map["data"][text(&wanted["key"])?])?.to_owned())
    }
}

/// A pod's name, and its command.
#[derive(Clone, Debug)]
pub(super) struct Pod {
    pub(super) name: String,
    /// The program and its flags.
    pub(super) words: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
}

impl Pod {
    /// Replaces `$(NAME)` as Kubernetes does, by variables that are defined already.
    fn expand(&self, text: &str) -> Result<String> {
        let mut text = text.to_owned();
        for (name, value) in &self.environment {
            text = text.replace(&format!("$({name})"), value);
        }
        ensure!(!text.contains("$("), "a variable is not defined in {text}");
        Ok(text)
    }

    /// The same pod with other texts in its flags and variables.
    pub(super) fn replaced(&self, texts: &[(String, String)]) -> Self {
        let replace = |text: &String| {
            texts.iter().fold(text.clone(), |text, (from, to)| text.replace(from.as_str(), to))
        };
        let environment =
            self.environment.iter().map(|(name, value)| (name.clone(), replace(value)));
        Self {
            name: self.name.clone(),
            words: self.words.iter().map(replace).collect(),
            environment: environment.collect(),
        }
    }

    /// Runs kvctl as `kubectl exec POD -- kvctl` does.
    pub(super) fn kvctl(&self, arguments: &[&str]) -> Result<Output> {
        let variables = self.environment.iter().map(|(name, value)| (name, value));
        Ok(programs::command(programs::kvctl()?).args(arguments).envs(variables).output()?)
    }
}

pub(super) fn text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("{value} is no text"))
}
