//! The resource, the namespace and the name in a key or a directory of Kubernetes.

/// The values of the API server's `--etcd-prefix` that are recognised: the default, and another usual one.
const ROOTS: [&str; 2] = ["/registry/", "/kubernetes.io/"];

/// Directories that are not named after their resource.
const RENAMED: [(&str, &str); 5] = [
    ("services/specs", "services"),
    ("services/endpoints", "endpoints"),
    ("minions", "nodes"),
    ("controllers", "replicationcontrollers"),
    ("ingress", "ingresses"),
];

/// One object, the objects of a resource in one namespace, or all objects of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    /// As kubectl names it: `pods`, or `boats.example.org`.
    pub resource: String,
    /// Empty for all namespaces, and for a resource without any.
    pub namespace: &'a str,
    /// Empty for all objects.
    pub name: &'a str,
}

impl<'a> Place<'a> {
    /// Whether a key or a prefix is below the directory of Kubernetes.
    #[must_use]
    pub fn is_below_root(path: &[u8]) -> bool {
        ROOTS.iter().any(|root| path.starts_with(root.as_bytes()))
    }

    /// `None` if the path names no resource.
    #[must_use]
    pub fn of(path: &'a [u8]) -> Option<Self> {
        let path = str::from_utf8(path).ok()?;
        let path = ROOTS.iter().find_map(|root| path.strip_prefix(root))?;
        let split = |path: &'a str| path.split_once('/').unwrap_or((path, ""));
        let renamed = RENAMED.iter().find_map(|(directory, resource)| {
            let (end, rest) = split(path.strip_prefix(directory)?);
            end.is_empty().then(|| ((*resource).to_owned(), rest))
        });
        let (resource, rest) = match (renamed, split(path)) {
            (Some(found), _) => found,
            // The API server's probe reads the key `health`.
            (None, ("" | "health", _)) => return None,
            (None, (group, rest)) if group.contains('.') => {
                let (plural, rest) = Some(split(rest)).filter(|(plural, _)| !plural.is_empty())?;
                (format!("{plural}.{group}"), rest)
            }
            (None, (plural, rest)) => (plural.to_owned(), rest),
        };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(Self { resource, namespace, name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_directories_have_kubectls_names() {
        for (path, expected) in [
            ("/registry/configmaps/shop/cart", "configmaps|shop|cart"),
            ("/registry/configmaps/shop/", "configmaps|shop|"),
            ("/registry/configmaps/", "configmaps||"),
            ("/registry/configmaps", "configmaps||"),
            ("/registry/minions/n1", "nodes||n1"),
            ("/registry/ingressclasses/a", "ingressclasses||a"),
            ("/registry/services/endpoints/a/b", "endpoints|a|b"),
            ("/registry/example.org/boats/a/b", "boats.example.org|a|b"),
            ("/registry/example.org/", ""),
            ("/registry/health", ""),
            ("/registry/", ""),
            ("/app/a/b", ""),
        ] {
            let place = Place::of(path.as_bytes());
            let found = place.map(|it| format!("{}|{}|{}", it.resource, it.namespace, it.name));
            assert_eq!(found.unwrap_or_default(), expected, "{path}");
        }
    }
}
