//! The x86-64 machine code that replaces the vDSO's time functions.
//!
//! Two 64-bit parameters precede the code. It computes `true + true / 100 * drift + constant` in nanoseconds. The terms
//! may overflow, but their sum modulo 2^64 is correct.

use anyhow::{Result, ensure};

use super::Skew;
use super::vdso::Vdso;

/// The size of the parameters and the code.
pub(super) const BYTES: u64 = 16 + CODE.len() as u64;
/// The size of `jmp rel32`.
pub(super) const JUMP_BYTES: u64 = 5;

/// The replaced functions, with the positions of their replacements.
const ENTRIES: [(&str, u64); 3] =
    [("__vdso_clock_gettime", 0x10), ("__vdso_gettimeofday", 0x3e), ("__vdso_time", 0x7a)];

/// Positions and jump targets are hexadecimal, and count from the start of the parameters. The code changes only
/// registers that the C calling convention lets a function change.
#[rustfmt::skip]
const CODE: &[u8] = &[
    // clock_gettime(edi: clock, rsi: timespec)
    0xb8, 0xe4, 0x00, 0x00, 0x00,                   // 10: mov eax, 228  (SYS_clock_gettime)
    0x0f, 0x05,                                     // 15: syscall
    0x85, 0xc0,                                     // 17: test eax, eax
    0x75, 0x22,                                     // 19: jne 3d  (the call failed)
    0x85, 0xff,                                     // 1b: test edi, edi
    0x74, 0x05,                                     // 1d: je 24  (CLOCK_REALTIME)
    0x83, 0xff, 0x05,                               // 1f: cmp edi, 5  (CLOCK_REALTIME_COARSE)
    0x75, 0x19,                                     // 22: jne 3d  (another clock)
    0x4c, 0x69, 0x06, 0x00, 0xca, 0x9a, 0x3b,       // 24: imul r8, [rsi], 1_000_000_000
    0x4c, 0x03, 0x46, 0x08,                         // 2b: add r8, [rsi+8]
    0xe8, 0x61, 0x00, 0x00, 0x00,                   // 2f: call skew
    0x48, 0x89, 0x06,                               // 34: mov [rsi], rax
    0x48, 0x89, 0x56, 0x08,                         // 37: mov [rsi+8], rdx
    0x31, 0xc0,                                     // 3b: xor eax, eax
    0xc3,                                           // 3d: ret

    // gettimeofday(rdi: timeval, rsi: timezone)
    0xb8, 0x60, 0x00, 0x00, 0x00,                   // 3e: mov eax, 96  (SYS_gettimeofday)
    0x0f, 0x05,                                     // 43: syscall
    0x85, 0xc0,                                     // 45: test eax, eax
    0x75, 0x30,                                     // 47: jne 79  (the call failed)
    0x48, 0x85, 0xff,                               // 49: test rdi, rdi
    0x74, 0x2b,                                     // 4c: je 79  (no timeval)
    0x4c, 0x69, 0x07, 0x40, 0x42, 0x0f, 0x00,       // 4e: imul r8, [rdi], 1_000_000
    0x4c, 0x03, 0x47, 0x08,                         // 55: add r8, [rdi+8]
    0x4d, 0x69, 0xc0, 0xe8, 0x03, 0x00, 0x00,       // 59: imul r8, r8, 1_000
    0xe8, 0x30, 0x00, 0x00, 0x00,                   // 60: call skew
    0x48, 0x89, 0x07,                               // 65: mov [rdi], rax
    0x89, 0xd0,                                     // 68: mov eax, edx
    0x31, 0xd2,                                     // 6a: xor edx, edx
    0xb9, 0xe8, 0x03, 0x00, 0x00,                   // 6c: mov ecx, 1_000
    0xf7, 0xf1,                                     // 71: div ecx
    0x48, 0x89, 0x47, 0x08,                         // 73: mov [rdi+8], rax
    0x31, 0xc0,                                     // 77: xor eax, eax
    0xc3,                                           // 79: ret

    // time(rdi: optional pointer to the result)
    0x57,                                           // 7a: push rdi
    0x48, 0x83, 0xec, 0x10,                         // 7b: sub rsp, 16  (a timespec)
    0x31, 0xff,                                     // 7f: xor edi, edi  (CLOCK_REALTIME)
    0x48, 0x89, 0xe6,                               // 81: mov rsi, rsp
    0xe8, 0x87, 0xff, 0xff, 0xff,                   // 84: call clock_gettime
    0x58,                                           // 89: pop rax  (the seconds)
    0x59,                                           // 8a: pop rcx
    0x5f,                                           // 8b: pop rdi
    0x48, 0x85, 0xff,                               // 8c: test rdi, rdi
    0x74, 0x03,                                     // 8f: je 94  (no pointer)
    0x48, 0x89, 0x07,                               // 91: mov [rdi], rax
    0xc3,                                           // 94: ret

    // skew(r8: true nanoseconds) returns seconds in rax and nanoseconds in rdx.
    // One instruction loads both parameters, so a stopped thread never mixes old and new ones.
    0xf3, 0x0f, 0x6f, 0x05, 0x63, 0xff, 0xff, 0xff, // 95: movdqu xmm0, [parameters]
    0x4c, 0x89, 0xc0,                               // 9d: mov rax, r8
    0x31, 0xd2,                                     // a0: xor edx, edx
    0xb9, 0x64, 0x00, 0x00, 0x00,                   // a2: mov ecx, 100
    0x48, 0xf7, 0xf1,                               // a7: div rcx
    0x66, 0x48, 0x0f, 0x7e, 0xc1,                   // aa: movq rcx, xmm0  (the drift)
    0x48, 0x0f, 0xaf, 0xc1,                         // af: imul rax, rcx
    0x49, 0x01, 0xc0,                               // b3: add r8, rax
    0x66, 0x0f, 0x73, 0xd8, 0x08,                   // b6: psrldq xmm0, 8
    0x66, 0x48, 0x0f, 0x7e, 0xc0,                   // bb: movq rax, xmm0  (the constant)
    0x4c, 0x01, 0xc0,                               // c0: add rax, r8
    0x79, 0x02,                                     // c3: jns c7
    0x31, 0xc0,                                     // c5: xor eax, eax  (not before 1970)
    0x31, 0xd2,                                     // c7: xor edx, edx
    0xb9, 0x00, 0xca, 0x9a, 0x3b,                   // c9: mov ecx, 1_000_000_000
    0x48, 0xf7, 0xf1,                               // ce: div rcx
    0xc3,                                           // d1: ret
];

/// A jump from the start of a function in the vDSO to its replacement.
pub(super) struct Hook {
    /// The position of the function.
    pub(super) at: u64,
    pub(super) jump: Vec<u8>,
}

/// The parameters and the code, for a drift that starts at `now_ns`.
pub(super) fn with_skew(skew: Skew, now_ns: i64) -> Vec<u8> {
    let drift_so_far = (now_ns / 100).wrapping_mul(skew.drift_percent);
    let constant = skew.offset_ms.wrapping_mul(1_000_000).wrapping_sub(drift_so_far);
    [&skew.drift_percent.to_le_bytes(), &constant.to_le_bytes(), CODE].concat()
}

/// The jumps for parameters and code at the position `code_at`.
pub(super) fn hooks(vdso: &Vdso, code_at: u64) -> Result<Vec<Hook>> {
    let hook = |&(name, entry)| {
        let function = vdso.function(name)?;
        let after_jump = function.start + JUMP_BYTES;
        ensure!(after_jump <= function.end.min(code_at), "{name} has no space for a jump");
        let distance = i32::try_from(code_at + entry - after_jump)?;
        Ok(Hook { at: function.start, jump: [&[0xe9][..], &distance.to_le_bytes()].concat() })
    };
    ENTRIES.iter().map(hook).collect()
}
