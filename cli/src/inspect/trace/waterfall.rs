//! The steps of a request as text and as JSON.

use std::time::Duration;

use serde_json::json;

use crate::output::own_json;
use crate::output::terminal::inline;

/// Characters of the time line.
const WIDTH: u32 = 40;

/// A request and its steps.
pub(super) struct Traced {
    pub(super) revision: i64,
    /// The time until the client had the answer.
    pub(super) took: Duration,
    /// The leader's name.
    pub(super) leader: Option<String>,
    /// In the order in which they began.
    pub(super) steps: Vec<Step>,
}

/// A step that a member took for the request.
pub(super) struct Step {
    /// The member's name.
    pub(super) member: String,
    pub(super) name: String,
    /// Since the client sent the request.
    pub(super) begun: Duration,
    pub(super) took: Duration,
}

impl Traced {
    pub(super) fn json(&self) -> Vec<u8> {
        let step = |step: &Step| {
            json!({
                "member": step.member,
                "step": step.name,
                "begun_ms": in_ms(step.begun),
                "took_ms": in_ms(step.took),
            })
        };
        let steps: Vec<_> = self.steps.iter().map(step).collect();
        own_json::line(&json!({
            "revision": self.revision,
            "took_ms": in_ms(self.took),
            "leader": self.leader,
            "steps": steps,
        }))
        .into_bytes()
    }

    /// A line for each step, with its place in time. `shown` escapes a name for the terminal.
    pub(super) fn text(&self, shown: impl Fn(&str) -> Vec<u8>) -> Vec<u8> {
        let name = |step: &Step| {
            let name = String::from_utf8_lossy(&shown(&step.member)).into_owned();
            let leads = self.leader.as_ref() == Some(&step.member);
            if leads { format!("{name} (leader)") } else { name }
        };
        let names: Vec<String> = self.steps.iter().map(name).collect();
        let widest = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
        let end = self.steps.iter().map(|step| step.begun + step.took).max().unwrap_or_default();
        let end = end.max(self.took);
        let mut text = format!("OK: revision {} after {:.2} ms\n", self.revision, in_ms(self.took));
        for (step, name) in self.steps.iter().zip(&names) {
            let bar = bar(step, end);
            let (label, begun, took) = (inline(&step.name), in_ms(step.begun), in_ms(step.took));
            // A width in a format panics above 65,535.
            let blanks = " ".repeat(widest - name.chars().count());
            text += &format!("{name}{blanks}  {label:8} {begun:8.2} ms + {took:6.2} ms  {bar}\n");
        }
        text.into_bytes()
    }
}

/// The step's place between the start of the request and the end of all steps.
fn bar(step: &Step, end: Duration) -> String {
    let width = WIDTH as usize;
    let column = (end / WIDTH).max(Duration::from_nanos(1));
    let place = |time: Duration| {
        let half = column / 2;
        usize::try_from((time + half).as_nanos() / column.as_nanos()).unwrap_or(usize::MAX)
    };
    let from = place(step.begun).min(width - 1);
    let length = place(step.begun + step.took).min(width).saturating_sub(from).max(1);
    format!("{}{}", " ".repeat(from), "=".repeat(length))
}

fn in_ms(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 1e6).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_its_place_in_time() {
        let ms = Duration::from_millis;
        let step = |member: &str, name: &str, begun, took| Step {
            member: member.to_owned(),
            name: name.to_owned(),
            begun: ms(begun),
            took: ms(took),
        };
        let traced = Traced {
            revision: 7,
            took: ms(20),
            leader: Some("a".to_owned()),
            steps: vec![
                step("b", "Put", 0, 20),
                step("a", "append", 5, 10),
                step("b", "apply", 20, 0),
            ],
        };
        let text = String::from_utf8(traced.text(|name| name.as_bytes().to_vec())).unwrap();
        assert_eq!(
            text,
            format!(
                "OK: revision 7 after 20.00 ms\n\
                 b           Put          0.00 ms +  20.00 ms  {}\n\
                 a (leader)  append       5.00 ms +  10.00 ms  {}{}\n\
                 b           apply       20.00 ms +   0.00 ms  {}=\n",
                "=".repeat(40),
                " ".repeat(10),
                "=".repeat(20),
                " ".repeat(39),
            )
        );
    }
}
