//! The HTML page of a run: one file with inline SVG and CSS, which has no script and loads nothing.
//!
//! The submodules compute positions and plain text. Only the template writes markup, and it escapes every text.

mod axis;
mod bands;
mod charts;
mod latency;
mod series;
#[cfg(test)]
mod tests;
mod text;
mod throughput;
mod timeline;
mod view;

use std::time::Duration;

use anyhow::Context;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use serde::Serialize;

pub use self::series::{Ending, Series};
use crate::evidence::Evidence;

/// The style sheet is part of the template's source, so that no value is exempt from escaping.
const TEMPLATE: &str = concat!(
    "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<style>{% raw %}\n",
    include_str!("page.css"),
    "{% endraw %}</style>\n",
    include_str!("page.html"),
);

/// The result of one checker, or of all checkers together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Verdict {
    /// The history has no violation.
    Valid,
    /// The history has a violation.
    Invalid,
    /// The check did not finish, or the history is not sufficient.
    Undecided,
}

/// The result of one checker.
#[derive(Clone, Debug, Serialize)]
pub struct Check {
    /// The checker's name.
    pub name: String,
    /// The checker's verdict.
    pub verdict: Verdict,
    /// What the checker examined or found.
    pub text: String,
}

/// The effect of one kind of fault on clients.
#[derive(Clone, Debug, Default)]
pub struct FaultRow {
    /// The fault's name.
    pub fault: String,
    /// How often it was injected.
    pub times: u64,
    /// The longest time without an acknowledged write.
    pub longest_gap: Duration,
    /// The number of requests during the fault, with those that were due while a failing one lasted.
    pub requests: u64,
    /// How many of these requests failed.
    pub failed: u64,
}

/// The content of the page. Empty parts are left out.
#[derive(Clone, Copy, Debug)]
pub struct Page<'a> {
    /// The name of the run.
    pub title: &'a str,
    /// The verdict of all checkers together.
    pub verdict: Verdict,
    /// The conditions of the run, which stand beside the verdict.
    pub terms: &'a [String],
    /// One row for each checker.
    pub checks: &'a [Check],
    /// Names and values that describe the run.
    pub facts: &'a [(String, String)],
    /// The command that repeats the run.
    pub command: &'a str,
    /// The data of the charts.
    pub series: Option<&'a Series>,
    /// One row for each kind of fault.
    pub faults: &'a [FaultRow],
    /// The violations. The page shows the first 10, each with at most 60 operations, and counts the rest.
    pub evidence: &'a [Evidence],
    /// Remarks for the reader.
    pub notes: &'a [String],
}

impl Page<'_> {
    /// Renders the page. It fails only if the template is wrong.
    pub fn html(&self) -> anyhow::Result<String> {
        let mut jinja = Environment::new();
        jinja.set_syntax(SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build()?);
        jinja.set_undefined_behavior(UndefinedBehavior::Strict);
        jinja.set_auto_escape_callback(|_| AutoEscape::Html);
        jinja
            .render_named_str("page.html", TEMPLATE, Serde(&view::View::new(self)))
            .context("cannot render the report")
    }
}
