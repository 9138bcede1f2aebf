//! The screen: draws lines, and gives the terminal back as it was.

use std::io::{self, Write, stdout};
use std::pin::pin;

use crossterm::cursor::{Hide, MoveTo, Show};
use crossterm::event::{Event, EventStream, KeyCode, KeyEvent, KeyModifiers};
use crossterm::style::{PrintStyledContent, Stylize as _};
use crossterm::terminal::{
    BeginSynchronizedUpdate, Clear, ClearType, EndSynchronizedUpdate, EnterAlternateScreen,
    LeaveAlternateScreen, disable_raw_mode, enable_raw_mode, size,
};
use crossterm::{execute, queue};
use futures_util::{Stream, StreamExt as _};

use super::lines::{Line, Tone, cut};
use crate::system::Signals;

/// The terminal while it shows the screen. It becomes as it was when this is dropped.
struct Screen;

impl Screen {
    fn open() -> io::Result<Self> {
        enable_raw_mode()?;
        let screen = Self;
        execute!(stdout(), EnterAlternateScreen, Hide)?;
        Ok(screen)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // There is no other way to restore a terminal.
        let _left = execute!(stdout(), Show, LeaveAlternateScreen);
        let _restored = disable_raw_mode();
    }
}

/// Shows the newest of these pages until the user or a signal ends it.
pub(super) async fn show(
    pages: impl Stream<Item = Vec<Line>>,
    signals: &mut Signals,
) -> io::Result<()> {
    let _screen = Screen::open()?;
    let (mut pages, mut events) = (pin!(pages), EventStream::new());
    let mut page = vec![Line { text: "asking the members …".to_owned(), tone: Tone::Plain }];
    loop {
        // Asked each time, because the window may have changed.
        let (width, height) = size()?;
        draw(&mut stdout().lock(), &page, width, height)?;
        tokio::select! {
            next = pages.next() => match next {
                Some(next) => page = next,
                None => return Ok(()),
            },
            event = events.next() => match event.transpose()? {
                Some(event) if !ends(&event) => {}
                _ => return Ok(()),
            },
            _ = signals.next() => return Ok(()),
        }
    }
}

/// In raw mode, Ctrl-C is a key like any other.
fn ends(event: &Event) -> bool {
    let Event::Key(KeyEvent { code, modifiers, .. }) = event else { return false };
    match code {
        KeyCode::Char('c') => modifiers.contains(KeyModifiers::CONTROL),
        code => matches!(code, KeyCode::Char('q' | 'Q') | KeyCode::Esc),
    }
}

/// Draws the part of a page that fits.
fn draw(to: &mut impl Write, page: &[Line], width: u16, height: u16) -> io::Result<()> {
    queue!(to, BeginSynchronizedUpdate)?;
    for (row, line) in (0..height).zip(page) {
        let text = cut(&line.text, width.into());
        let styled = match line.tone {
            Tone::Plain => text.stylize(),
            Tone::Title => text.bold(),
            Tone::Alert => text.red(),
        };
        queue!(to, MoveTo(0, row), Clear(ClearType::CurrentLine), PrintStyledContent(styled))?;
    }
    if let Some(row) = u16::try_from(page.len()).ok().filter(|row| *row < height) {
        queue!(to, MoveTo(0, row), Clear(ClearType::FromCursorDown))?;
    }
    queue!(to, EndSynchronizedUpdate)?;
    to.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_of_any_size_gets_what_fits() {
        let line = |text: &str| Line { text: text.to_owned(), tone: Tone::Alert };
        let page = [line("first line"), line("second")];
        let drawn = |width, height| {
            let mut bytes = Vec::new();
            draw(&mut bytes, &page, width, height).unwrap();
            String::from_utf8(bytes).unwrap()
        };
        assert!(!drawn(0, 0).contains('f') && !drawn(0, 9).contains("first"));
        let small = drawn(5, 1);
        assert!(small.contains("first") && !small.contains("line") && !small.contains("sec"));
        assert!(drawn(500, 500).contains("second"));
    }

    #[test]
    fn three_keys_end_it() {
        let key = |code, modifiers| Event::Key(KeyEvent::new(code, modifiers));
        let none = KeyModifiers::NONE;
        assert!(ends(&key(KeyCode::Char('q'), none)) && ends(&key(KeyCode::Esc, none)));
        assert!(ends(&key(KeyCode::Char('c'), KeyModifiers::CONTROL)));
        assert!(!ends(&key(KeyCode::Char('c'), none)) && !ends(&Event::Resize(1, 1)));
    }
}
