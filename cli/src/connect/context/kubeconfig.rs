//! A context from a file in the form of a kubeconfig.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use serde_json::Value;

use super::Context;
use crate::failure::Failure;

/// Reads the server and the certificates of the file's current context.
pub(crate) fn kubeconfig(file: &Path) -> Result<Context, Failure> {
    let text = fs::read_to_string(file).map_err(anyhow::Error::from);
    let context = text.and_then(|text| parse(&text, file.parent().unwrap_or(file)));
    context.map_err(|reason| Failure::error(format!("{}: {reason}", file.display())))
}

/// As for kubectl, the paths in the file begin at its `folder`.
fn parse(text: &str, folder: &Path) -> anyhow::Result<Context> {
    let config: Value = serde_saphyr::from_str(text)?;
    let context = entry(&config, "context", &config["current-context"])?;
    let cluster = entry(&config, "cluster", &context["cluster"])?;
    let user = entry(&config, "user", &context["user"])?;
    let file = |entry: &Value, key: &str| match entry.get(format!("{key}-data")) {
        Some(_) => Err(anyhow!("{key}-data: save it in a file, and name that with {key}")),
        None => Ok(entry[key].as_str().map(|path| folder.join(path).display().to_string())),
    };
    let server = cluster["server"].as_str().context("no cluster has a server")?;
    Ok(Context::new([
        ("endpoints", Some(server.to_owned())),
        ("cacert", file(cluster, "certificate-authority")?),
        ("cert", file(user, "client-certificate")?),
        ("key", file(user, "client-key")?),
    ]))
}

/// The entry of a kind with this name. Without a name, it is the only one, or null if there is none.
fn entry<'a>(config: &'a Value, kind: &str, name: &Value) -> anyhow::Result<&'a Value> {
    let all = config[format!("{kind}s")].as_array().map_or(&[][..], Vec::as_slice);
    match (name.as_str().unwrap_or_default(), all) {
        ("", []) => Ok(&Value::Null),
        ("", [only]) => Ok(&only[kind]),
        ("", _) => Err(anyhow!("there are several {kind}s: choose one by current-context")),
        (name, _) => {
            let found = all.iter().find(|entry| entry["name"] == name);
            found.map(|entry| &entry[kind]).with_context(|| format!("there is no {kind} {name:?}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_context_chooses_among_clusters() {
        let read = |text: &str| parse(text, Path::new("/kube")).map_err(|error| error.to_string());
        let one = "clusters:\n- {name: a, cluster: {server: 'https://a:1', certificate-authority: ca.crt}}\n";
        assert_eq!(read(one).unwrap().variable("CACERT").unwrap(), "/kube/ca.crt");
        assert!(read(&one.replace("authority", "authority-data")).unwrap_err().contains("a file"));
        let two = format!("{one}- {{name: b, cluster: {{server: 'https://b:1'}}}}\n");
        assert!(read(&two).unwrap_err().contains("several clusters"));
        let chosen =
            format!("{two}current-context: c\ncontexts: [{{name: c, context: {{cluster: b}}}}]");
        assert_eq!(read(&chosen).unwrap().endpoints(), "https://b:1");
    }
}
