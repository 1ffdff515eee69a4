//! Parses the output of `systemctl show`.

/// The properties of a unit, as `systemctl show` prints them.
#[derive(Debug, Default)]
pub struct Properties(pub String);

/// One command of a property such as `ExecStart`.
#[derive(Clone, Copy, Debug)]
pub struct ExecCommand<'a> {
    /// The executable.
    pub path: &'a str,
    /// The command line, with specifiers resolved and without quotes.
    pub argv: &'a str,
    /// Whether the command has the prefix `-`, so that its failure is ignored.
    pub is_optional: bool,
}

impl Properties {
    /// Every value of a property.
    pub fn all(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
    }

    /// The first value of a property that is not empty.
    pub fn get(&self, name: &'static str) -> Option<&str> {
        self.all(name).find(|value| !value.is_empty())
    }

    /// The commands of a property such as `ExecStart`, in order.
    pub fn commands(&self, name: &'static str) -> impl Iterator<Item = ExecCommand<'_>> {
        self.all(name).filter_map(|value| {
            let path = value.split_once("path=")?.1.split_once(" ; ")?.0;
            let (argv, rest) = value.split_once("argv[]=")?.1.rsplit_once(" ; ignore_errors=")?;
            Some(ExecCommand { path, argv, is_optional: rest.starts_with("yes") })
        })
    }

    /// The path or wildcard pattern of each `EnvironmentFile=`, and whether it is optional.
    pub fn environment_files(&self) -> impl Iterator<Item = (&str, bool)> {
        let files = self.all("EnvironmentFiles").filter_map(|value| value.rsplit_once(" ("));
        files.map(|(pattern, options)| (pattern, options.contains("=yes")))
    }
}

impl<'a> ExecCommand<'a> {
    /// The executable and the arguments.
    pub(super) fn words(self) -> Vec<&'a str> {
        [self.path].into_iter().chain(self.argv.split(' ').skip(1)).collect()
    }
}
