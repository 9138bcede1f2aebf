//! Renders a template, and has the filters that templates may use besides Jinja's own.
//!
//! Nothing is escaped automatically: text from a description goes through the filter of its file's format.

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, ErrorKind, UndefinedBehavior};
use serde_json::Value;

/// Renders the template `name`. An undefined value is an error.
pub(super) fn render(name: &str, source: &str, values: &Value) -> anyhow::Result<String> {
    let mut syntax = SyntaxConfig::builder();
    // A line that holds only a statement or a comment leaves nothing in the file.
    syntax.trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true);
    let mut jinja = Environment::new();
    jinja.set_syntax(syntax.build()?);
    jinja.set_undefined_behavior(UndefinedBehavior::Strict);
    jinja.set_auto_escape_callback(|_| AutoEscape::None);
    jinja.add_filter("cidr", cidr);
    jinja.add_filter("json", json);
    jinja.add_filter("pod_word", pod_word);
    jinja.add_filter("systemd", systemd);
    jinja.add_test("ipv6", is_ipv6);
    let text = jinja.render_named_str(name, source, Serde(values))?;
    if !name.ends_with(".yaml") {
        return Ok(text);
    }
    // YAML is read and written again, so that the file is valid, and has quotes only where text needs them. This sorts
    // its keys and drops its comments.
    Ok(serde_saphyr::to_string(&serde_saphyr::from_str::<Value>(&text)?)?)
}

/// Writes any value as JSON, which is also YAML.
fn json(value: &minijinja::Value) -> Result<String, minijinja::Error> {
    let json = serde_json::to_string(value).ok().filter(|_| !value.is_undefined());
    json.ok_or_else(|| ErrorKind::UndefinedError.into())
}

fn is_ipv6(network: &str) -> bool {
    network.contains(':')
}

/// Writes a single address as a network.
fn cidr(network: &str) -> String {
    match network {
        network if network.contains('/') => network.to_owned(),
        address if is_ipv6(address) => format!("{address}/128"),
        address => format!("{address}/32"),
    }
}

/// Escapes a word of a pod's command, where `$(NAME)` is a variable and `$$` is one `$`.
pub(super) fn pod_word(word: &str) -> String {
    let mut escaped = String::new();
    for character in word.chars() {
        if matches!(character, '(' | '$') && escaped.ends_with('$') {
            escaped.push('$');
        }
        escaped.push(character);
    }
    escaped
}

/// Quotes a word for systemd, where `%` begins a specifier, `$` a variable, and `#` or `;` a comment. The description
/// has no control characters.
fn systemd(word: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "/._-:=@+,*[]".contains(it);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    let escaped = word.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('%', "%%").replace('$', "$$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stay_whole() {
        assert_eq!(systemd("--name=a"), "--name=a");
        assert_eq!(systemd("--cors=http://a b"), "\"--cors=http://a b\"");
        assert_eq!(systemd("100%"), "\"100%%\"");
        assert_eq!(["", "#a", "$A"].map(systemd), [r#""""#, r##""#a""##, r#""$$A""#]);
    }
}
