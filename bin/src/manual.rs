//! `gridkv-node completions` and `man-pages`: the command line, described for shells and for `man`.
//!
//! Both come from the definition that also parses the command line, so they have every flag of this very program.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::Shell;
use clap_mangen::Man;

use crate::refusal::Refusal;

/// Defines the command lines of both.
pub(crate) fn commands() -> [Command; 2] {
    let shell = Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell));
    let folder = Arg::new("folder").value_name("FOLDER").required(true).value_parser(value_parser!(PathBuf));
    [
        Command::new("completions")
            .about("Prints completions for a shell: source <(gridkv-node completions bash)")
            .arg(shell.help("The shell")),
        Command::new("man-pages")
            .about("Writes a man page for the program and for each of its commands")
            .arg(folder.help("Where to write them, such as /usr/local/share/man/man1")),
    ]
}

/// Describes the `program`, if the command line asks for that. Returns the text to print.
pub(crate) fn run(matches: &ArgMatches, program: fn() -> Command) -> Option<Result<String, Refusal>> {
    match matches.subcommand()? {
        ("completions", below) => Some(Ok(completions(program(), *below.get_one("shell").expect("clap demands it")))),
        ("man-pages", below) => {
            Some(man_pages(program(), below.get_one::<PathBuf>("folder").expect("clap demands it")))
        }
        _ => None,
    }
}

fn completions(mut program: Command, shell: Shell) -> String {
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut program, name, &mut script);
    // For bash, clap_complete spells the hyphen of a program's name in two ways, and then finds no subcommand.
    String::from_utf8_lossy(&script).replace("gridkv__subcmd__node", "gridkv__node")
}

fn man_pages(mut program: Command, folder: &Path) -> Result<String, Refusal> {
    // This gives each subcommand its full name, and the options that it inherits.
    program.build();
    let count = fs::create_dir_all(folder).and_then(|()| write_pages(&program, folder)).map_err(|error| {
        Refusal::new(format!("{} cannot be written: {error}", folder.display()))
            .with_hint("name a folder that this user may write to")
    })?;
    Ok(format!("{count} pages were written to {}\n", folder.display()))
}

/// Writes the page of a command and those of all below it, and counts them.
fn write_pages(command: &Command, folder: &Path) -> io::Result<usize> {
    Man::new(command.clone()).source(concat!("GridKV ", env!("CARGO_PKG_VERSION"))).generate_to(folder)?;
    let mut shown = command.get_subcommands().filter(|below| !below.is_hide_set());
    shown.try_fold(1, |count, below| Ok(count + write_pages(below, folder)?))
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;
    use gridkv::config::table::SETTINGS;

    use super::*;
    use crate::settings::command;

    fn asked(words: [&str; 2]) -> Result<String, Refusal> {
        run(&command().try_get_matches_from(["gridkv-node", words[0], words[1]]).unwrap(), command).unwrap()
    }

    #[test]
    fn each_shell_completes_settings_and_admin_commands() {
        for shell in Shell::value_variants() {
            let script = asked(["completions", &shell.to_string()]).unwrap();
            assert!(script.contains("maxmemory-policy") && script.contains("accept-loss"), "{shell}");
        }
    }

    #[test]
    fn bash_has_a_case_for_each_command_that_it_recognises() {
        let script = asked(["completions", "bash"]).unwrap();
        let names = script.lines().filter_map(|line| line.trim().strip_prefix("cmd=\"gridkv")?.strip_suffix('"'));
        let has_case: Vec<bool> = names.map(|name| script.contains(&format!(" gridkv{name})"))).collect();
        assert!(has_case.len() > 20 && !has_case.contains(&false), "{has_case:?}");
    }

    #[test]
    fn the_man_pages_have_every_setting_and_inherited_options() {
        let folder = std::env::temp_dir().join(format!("gridkv-man-{}", std::process::id()));
        asked(["man-pages", folder.to_str().unwrap()]).unwrap();
        let page = |name| fs::read_to_string(folder.join(name)).unwrap().replace("\\-", "-");
        let first = page("gridkv-node.1");
        for setting in SETTINGS {
            assert!(first.contains(&format!("--{}", setting.flag())), "{}", setting.name);
        }
        assert!(page("gridkv-node-admin-drain.1").contains("--password-file"));
        assert!(asked(["man-pages", folder.join("gridkv-node.1").to_str().unwrap()]).unwrap_err().hint.is_some());
        fs::remove_dir_all(&folder).unwrap();
    }
}
