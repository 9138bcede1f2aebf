//! Finds the data in etcd's v2 store, which a restore leaves behind. The database does not have this store: etcd keeps
//! it as JSON in its newest `.snap` file, and the log has the later changes.
//!
//! The result serves a warning. So if a key may have expired, or its deletion had a condition, it counts.

use std::collections::BTreeSet;

use bytes::Bytes;
use kvd_core::ids::Index;

use super::log::Entry;
use crate::message::parse;

/// The directories that have clients' data, and their URLs. The others describe the cluster.
const DIRECTORIES: [(&str, &str); 3] =
    [("/1/", "/v2/keys/"), ("/2/users/", "/v2/auth/users/"), ("/2/roles/", "/v2/auth/roles/")];

/// Maximum number of names that are kept; further ones are not counted.
const NAMES_MAX: usize = 1_000;

/// Number of names in the warning.
const EXAMPLES: usize = 3;

/// The names of the keys, users and roles in a v2 store.
#[derive(Debug, Default)]
pub(crate) struct V2Store {
    /// The last entry that the `.snap` file has.
    after: Index,
    names: BTreeSet<String>,
    has_more: bool,
}

/// Some fields of etcd's `etcdserverpb.Request`.
#[derive(prost::Message)]
struct V2Request {
    #[prost(bytes = "bytes", tag = 2)]
    method: Bytes,
    #[prost(string, tag = 3)]
    path: String,
    #[prost(bytes = "bytes", tag = 6)]
    prev_value: Bytes,
    #[prost(uint64, tag = 7)]
    prev_index: u64,
    #[prost(bool, tag = 12)]
    is_recursive: bool,
}

impl V2Store {
    /// Begins with the content of a `.snap` file, which has all entries up to `index`.
    #[must_use]
    pub(crate) fn of_snapshot(index: Index, content: &[u8]) -> Self {
        let mut store = Self { after: index, ..Self::default() };
        // JSON escapes the quotes within a value, so no value contains these texts.
        for node in String::from_utf8_lossy(content).split(r#""Path":""#).skip(1) {
            let path = node.split_once(r#"",""#).filter(|_| node.contains(r#""Children":null"#));
            if let Some(name) = path.and_then(|(path, _)| name(path)) {
                store.add(name);
            }
        }
        store
    }

    /// Takes the next entry of the log.
    pub(crate) fn take(&mut self, entry: &Entry) {
        let request = entry.request.clone().filter(|_| entry.index > self.after);
        let Some(Ok(request)) = request.map(parse::<V2Request>) else { return };
        let Some(name) = name(&request.path) else { return };
        let has_condition = !request.prev_value.is_empty() || request.prev_index != 0;
        match &request.method[..] {
            b"PUT" | b"POST" => self.add(name),
            b"DELETE" if !has_condition => {
                self.names.remove(&name);
                if request.is_recursive {
                    let directory = name + "/";
                    self.names.retain(|name| !name.starts_with(&directory));
                }
            }
            _ => {}
        }
    }

    /// Names the data for an operator; `None` if there is none.
    #[must_use]
    pub(crate) fn warning(&self) -> Option<String> {
        let mut names: Vec<String> =
            self.names.iter().take(EXAMPLES).map(|name| format!("{name:?}")).collect();
        match self.names.len().saturating_sub(EXAMPLES) {
            _ if self.has_more => names.push("many more".to_owned()),
            0 => {}
            more => names.push(format!("{more} more")),
        }
        let names = (!names.is_empty()).then(|| names.join(", "))?;
        Some(format!(
            "etcd's v2 store has data that is not taken over, because kvd has no v2 API: {names}; if you need it, \
             read it with etcd 3.5 and --enable-v2, and keep etcd's files until then"
        ))
    }

    fn add(&mut self, name: String) {
        if self.names.len() < NAMES_MAX {
            self.names.insert(name);
        } else {
            self.has_more |= !self.names.contains(&name);
        }
    }
}

/// The URL of a path in the store, if it belongs to clients.
fn name(path: &str) -> Option<String> {
    DIRECTORIES
        .iter()
        .find_map(|(stored, url)| Some(format!("{url}{}", path.strip_prefix(stored)?)))
}

#[cfg(test)]
mod tests {
    use kvd_core::ids::Term;

    use super::*;
    use crate::wal::Message;

    fn request(store: &mut V2Store, index: u64, method: &str, path: &str, flag: u32) {
        let request = Message::default().bytes(2, method.as_bytes()).bytes(3, path.as_bytes());
        let request = Some(request.number(flag, 1).0.into());
        store.take(&Entry { index: Index(index), term: Term(1), request, change: None });
    }

    #[test]
    fn only_data_of_clients_that_may_still_exist_is_named() {
        let snapshot = br#"{"Path":"/0/version","Value":"3.5.0","Children":null},
            {"Path":"/1/empty","Value":"","Children":{}},
            {"Path":"/1/d/a","Value":"\"Path\":\"/1/x\",\"","Children":null}"#;
        let mut store = V2Store::of_snapshot(Index(5), snapshot);
        request(&mut store, 5, "DELETE", "/1/d/a", 1);
        request(&mut store, 6, "DELETE", "/1/d/a", 7);
        request(&mut store, 7, "DELETE", "/1/d", 1);
        request(&mut store, 8, "PUT", "/0/members/1/attributes", 1);
        request(&mut store, 9, "QGET", "/1/read", 1);
        assert!(store.warning().unwrap().contains(r#": "/v2/keys/d/a";"#));
        request(&mut store, 10, "DELETE", "/1/d", 12);
        assert_eq!(store.warning(), None);
        (0..=NAMES_MAX).for_each(|key| request(&mut store, 11, "PUT", &format!("/1/{key}"), 1));
        assert!(store.warning().unwrap().contains("many more") && store.names.len() == NAMES_MAX);
    }
}
