//! Parsed commands, which a connection keeps while it waits for a read barrier.

use trefoil_wire::Span;

use crate::worker::BarrierWait;

/// A command of a turn.
#[derive(Clone, Copy)]
pub(super) struct Command {
    pub(super) source: u32,
    /// Offset of the frame in its source.
    pub(super) frame: u32,
    /// The command's arguments, as a range of the spans.
    pub(super) spans: (u32, u32),
    /// If set, the argument bytes are in this inline command instead of in the source.
    pub(super) line: Option<u32>,
}

/// The commands at the start of a connection's input.
pub(super) struct ParsedInput {
    pub(super) wait: BarrierWait,
    commands: Vec<Command>,
    spans: Vec<Span>,
    /// The bytes of input that they take.
    len: usize,
}

impl ParsedInput {
    /// Copies consecutive commands of a turn, which end at offset `end` of their source. It keeps
    /// none if there is an inline command.
    pub(super) fn new(
        wait: BarrierWait,
        commands: &[Command],
        spans: &[Span],
        end: usize,
    ) -> ParsedInput {
        let mut parsed = ParsedInput { wait, commands: Vec::new(), spans: Vec::new(), len: 0 };
        if let Some((first, last)) = commands.first().zip(commands.last())
            && commands.iter().all(|it| it.line.is_none())
        {
            let rebased = |it: &Command| Command {
                frame: it.frame - first.frame,
                spans: (it.spans.0 - first.spans.0, it.spans.1 - first.spans.0),
                ..*it
            };
            parsed.commands.extend(commands.iter().map(rebased));
            parsed.spans.extend_from_slice(&spans[first.spans.0 as usize..last.spans.1 as usize]);
            parsed.len = end - first.frame as usize;
        }
        parsed
    }

    /// Heap usage in bytes.
    pub(super) fn memory(&self) -> usize {
        size_of_val(&self.commands[..]) + size_of_val(&self.spans[..])
    }

    /// Adds the commands to those of a turn, and returns the bytes of input that they take.
    pub(super) fn restore(
        &self,
        source: u32,
        commands: &mut Vec<Command>,
        spans: &mut Vec<Span>,
    ) -> usize {
        let base = spans.len() as u32;
        let rebased =
            |it: &Command| Command { source, spans: (base + it.spans.0, base + it.spans.1), ..*it };
        commands.extend(self.commands.iter().map(rebased));
        spans.extend_from_slice(&self.spans);
        self.len
    }
}
