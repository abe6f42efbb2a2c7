//! Replaces the clock in a program's vDSO, the code by which Linux tells the time without a system call.
//!
//! A node reads the clock far more often than it calls the kernel, so a stop for each reading would be slow. The new
//! code keeps the time in the register GS, which programs on x86-64 leave unused and a tracer can set:
//!
//! ```text
//!    46                                   8 7                0
//!   │ monotonic time, in ticks of 256 ns   │ readings left    │
//! ```
//!
//! Each reading adds a tick. When no reading is left, the code makes the system call, and the thread loses its turn.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// Nanoseconds between two readings.
pub(crate) const TICK: u64 = 256;

/// `clock_gettime`. The eight bytes behind it say how far the wall clock is ahead of the monotonic one.
#[rustfmt::skip]
const CLOCK_GETTIME: &[u8] = &[
    0x89, 0xf9, 0x83, 0xe1, 0xfe,       //        mov ecx, edi; and ecx, -2
    0x83, 0xf9, 0x02, 0x74, 0x3a,       //        cmp ecx, 2; je call        the two clocks of CPU time
    0xf3, 0x48, 0x0f, 0xae, 0xc8,       //        rdgsbase rax
    0x84, 0xc0, 0x74, 0x31,             //        test al, al; jz call
    0x48, 0x05, 0xff, 0, 0, 0,          //        add rax, 255               a tick more, a reading less
    0xf3, 0x48, 0x0f, 0xae, 0xd8,       //        wrgsbase rax
    0x30, 0xc0,                         //        xor al, al
    0x85, 0xff, 0x74, 0x05,             //        test edi, edi; jz wall     CLOCK_REALTIME
    0x83, 0xff, 0x05, 0x75, 0x07,       //        cmp edi, 5; jne split      CLOCK_REALTIME_COARSE
    0x48, 0x03, 0x05, 0x1c, 0, 0, 0,    // wall:  add rax, [behind the code]
    0x31, 0xd2,                         // split: xor edx, edx
    0xb9, 0x00, 0xca, 0x9a, 0x3b,       //        mov ecx, 1000000000
    0x48, 0xf7, 0xf1,                   //        div rcx
    0x48, 0x89, 0x06,                   //        mov [rsi], rax
    0x48, 0x89, 0x56, 0x08,             //        mov [rsi + 8], rdx
    0x31, 0xc0, 0xc3,                   //        xor eax, eax; ret
    0xb8, 0xe4, 0, 0, 0,                // call:  mov eax, SYS_clock_gettime
    0x0f, 0x05, 0xc3,                   //        syscall; ret
];

/// The code that takes the place of a function.
fn replacement(name: &[u8]) -> Option<Vec<u8>> {
    // mov eax, number; syscall; ret
    let call = |number: i64| [&[0xb8][..], &(number as u32).to_le_bytes(), &[0x0f, 0x05, 0xc3]].concat();
    Some(match name {
        b"__vdso_clock_gettime" => [CLOCK_GETTIME, &[0; 8]].concat(),
        b"__vdso_gettimeofday" => call(libc::SYS_gettimeofday),
        b"__vdso_time" => call(libc::SYS_time),
        b"__vdso_getcpu" => call(libc::SYS_getcpu),
        // mov rax, -ENOSYS; ret. The C library then uses the system call.
        b"__vdso_getrandom" => vec![0x48, 0xc7, 0xc0, 0xda, 0xff, 0xff, 0xff, 0xc3],
        _ => return None,
    })
}

/// Rewrites the vDSO at `base` in a process's memory. Returns the address of the wall clock's lead.
///
/// A function may be too short for more than a jump. So the new code overwrites the table of ELF sections, which no
/// running program reads.
pub(super) fn replace(memory: &File, base: u64) -> io::Result<u64> {
    const SHT_DYNSYM: u64 = 11;
    let number = |at: u64, len: usize| {
        let mut bytes = [0; 8];
        memory.read_exact_at(&mut bytes[..len], base + at).map(|()| u64::from_le_bytes(bytes))
    };
    let missing = || io::Error::other("the vDSO has no clock_gettime");
    let table = number(0x28, 8)?;
    let mut sections = (0..number(0x3c, 2)?).map(|nth| table + 64 * nth);
    let section = sections.find(|at| number(at + 4, 4).is_ok_and(|kind| kind == SHT_DYNSYM)).ok_or_else(missing)?;
    let (symbols, len) = (number(section + 0x18, 8)?, number(section + 0x20, 8)?);
    let names = number(table + 64 * number(section + 0x28, 4)? + 0x18, 8)?;

    let (mut free, mut lead) = (table, None);
    for symbol in (symbols..symbols + len).step_by(24) {
        let mut name = [0; 32];
        memory.read_exact_at(&mut name, base + names + number(symbol, 4)?)?;
        let Some(code) = name.split(|byte| *byte == 0).next().and_then(replacement) else { continue };
        let entry = number(symbol + 8, 8)?;
        let jump = [&[0xe9][..], &(free.wrapping_sub(entry + 5) as u32).to_le_bytes()].concat();
        memory.write_all_at(&code, base + free)?;
        memory.write_all_at(&jump, base + entry)?;
        free += code.len() as u64;
        if code.starts_with(CLOCK_GETTIME) {
            lead = Some(base + free - 8);
        }
    }
    lead.ok_or_else(missing)
}
