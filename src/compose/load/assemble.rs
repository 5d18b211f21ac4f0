//! Combines documents into one model, following `include` and `extends`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::lookup;
use super::model::expand::expand;
use super::model::merge::merge;
use super::model::schema::{PROJECT, SERVICE};
use super::node::{Data, Entries, Node, Tag, quoted};
use super::paths::{Base, join};
use super::session::{Session, Variables, check_depth};
use super::syntax::{template, yaml};
use crate::diagnostic::{Error, Position};

/// The sections that `include` takes from a file.
const SECTIONS: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

/// The directory and the variables that a group of files shares: those of the project or of one `include`.
pub struct Scope<'a> {
    /// The start of relative paths.
    pub dir: &'a Path,
    /// The variables.
    pub variables: &'a Variables,
}

/// Builds a project's model.
pub struct Assembler<'a, 'b> {
    session: &'a mut Session<'b>,
    project_dir: &'a Path,
    /// The files whose `include` is being followed.
    including: Vec<Position>,
    /// The variables that secrets and configs are made from, which an included `.env` may have set.
    pub file_variables: Variables,
    /// The bind sources that were written as relative paths.
    pub relative_binds: BTreeSet<PathBuf>,
}

/// The state of the `extends` of one document.
struct Inheritance<'a> {
    scope: &'a Scope<'a>,
    /// The document's own services, in long syntax.
    services: &'a Node,
    /// The documents of other files, as they are written.
    files: BTreeMap<PathBuf, Vec<Node>>,
    /// The services that are being resolved, with their file unless it is the document.
    chain: Vec<(Option<PathBuf>, String)>,
}

impl<'a, 'b> Assembler<'a, 'b> {
    /// Creates an assembler for the project in `project_dir`.
    pub fn new(session: &'a mut Session<'b>, project_dir: &'a Path) -> Self {
        Self {
            session,
            project_dir,
            including: Vec::new(),
            file_variables: Variables::new(),
            relative_binds: BTreeSet::new(),
        }
    }

    /// Merges documents in order.
    pub fn assemble(&mut self, scope: &Scope<'_>, documents: Vec<Node>) -> Result<Node, Error> {
        let at = documents.first().map(|document| Position { line: 0, ..document.at.clone() });
        let mut model = Node::new(at.unwrap_or_default(), Data::Map(Entries::new()));
        for document in documents {
            merge(&mut model, self.resolve(scope, document)?, &PROJECT);
        }
        model.settle();
        self.base(scope.dir).project(&mut model);
        if !self.session.options.no_interpolate {
            self.inherit_variables(scope, &mut model)?;
        }
        Ok(model)
    }

    fn base<'d>(&self, dir: &'d Path) -> Base<'d>
    where
        'b: 'd,
    {
        Base::new(self.session.options, self.project_dir, dir)
    }

    fn interpolate(&mut self, scope: &Scope<'_>, node: &mut Node) -> Result<(), Error> {
        if self.session.options.no_interpolate {
            Ok(())
        } else {
            template::interpolate(self.session, node, scope.variables)
        }
    }

    fn read(&mut self, named_at: &Position, path: &Path) -> Result<Vec<Node>, Error> {
        let bytes = self.session.read(named_at, path)?;
        self.session.inputs.documents.insert(path.to_owned());
        yaml::parse(self.session, &self.session.place(path), &bytes)
    }

    /// Brings one document into long syntax, with all that it includes and extends.
    fn resolve(&mut self, scope: &Scope<'_>, mut document: Node) -> Result<Node, Error> {
        self.interpolate(scope, &mut document)?;
        expand(self.session, &mut document, &PROJECT, "")?;
        document
            .each(&["services", "*"], &mut |service| self.base(scope.dir).service(service, &mut self.relative_binds));
        if let Some(include) = document.remove("include") {
            self.including.push(Position { line: 0, ..include.at.clone() });
            let mut imported = include.with_fields(&[]);
            for entry in include.items() {
                // Of two included files, the first wins.
                let mut model = self.include(scope, entry)?;
                merge(&mut model, imported, &PROJECT);
                imported = model;
            }
            self.including.pop();
            imported.at = document.at.clone();
            merge(&mut imported, document, &PROJECT);
            document = imported;
        }
        if let Some(services) = document.get_mut("services") {
            self.extend_all(scope, services)?;
        }
        Ok(document)
    }

    fn include(&mut self, scope: &Scope<'_>, entry: &Node) -> Result<Node, Error> {
        check_depth(&entry.at, self.including.len(), "included files")?;
        let listed = |key| entry.get(key).map_or(&[][..], Node::items).iter().filter_map(Node::as_str);
        let paths = listed("path").map(|path| local(entry, scope.dir, path)).collect::<Result<Vec<_>, _>>()?;
        let first = paths.first().ok_or_else(|| entry.error("include lacks the key `path`".to_owned()))?;
        let dir = match entry.field("project_directory") {
            "" => first.parent().unwrap_or(scope.dir).to_owned(),
            dir => join(scope.dir, Path::new(dir)),
        };
        let mut env_files: Vec<PathBuf> = listed("env_file").map(|path| join(scope.dir, Path::new(path))).collect();
        if env_files.is_empty() {
            env_files.extend(Some(dir.join(".env")).filter(|path| self.session.is_file(path)));
        }
        self.session.spend(&entry.at, 0, scope.variables.iter().map(|(k, v)| k.len() + v.len()).sum())?;
        let mut variables = scope.variables.clone();
        lookup::add_variables(self.session, &entry.at, &env_files, &mut variables)?;
        let mut documents = Vec::new();
        for path in &paths {
            self.check_not_including(entry, path)?;
            documents.extend(self.read(&entry.at, path)?);
        }
        let mut model = self.assemble(&Scope { dir: &dir, variables: &variables }, documents)?;
        if let Data::Map(entries) = &mut model.data {
            entries.retain(|key, value| SECTIONS.contains(&key.as_str()) && !value.is_null());
        }
        Ok(model)
    }

    fn check_not_including(&self, entry: &Node, path: &Path) -> Result<(), Error> {
        let place = self.session.place(path);
        let Some(start) = self.including.iter().position(|file| *file == place) else { return Ok(()) };
        let cycle: Vec<&str> = self.including[start..].iter().chain([&place]).map(|at| &*at.file).collect();
        Err(entry.error(format!("the files include each other in a cycle: {}", cycle.join(" -> "))))
    }

    fn extend_all(&mut self, scope: &Scope<'_>, services: &mut Node) -> Result<(), Error> {
        let Data::Map(entries) = &services.data else { return Ok(()) };
        let mut inheritance = Inheritance { scope, services, files: BTreeMap::new(), chain: Vec::new() };
        let mut extended = Vec::new();
        for (name, service) in entries.iter().filter(|(_, service)| service.get("extends").is_some()) {
            extended.push((name.clone(), self.extend(&mut inheritance, &service.at, None, name)?));
        }
        for (name, service) in extended {
            services.set(&name, service);
        }
        Ok(())
    }

    /// Returns the service `name` of `file`, which is named at `at`, merged into all that it extends.
    fn extend(
        &mut self,
        state: &mut Inheritance<'_>,
        at: &Position,
        file: Option<&Path>,
        name: &str,
    ) -> Result<Node, Error> {
        let link = (file.map(Path::to_owned), name.to_owned());
        if let Some(start) = state.chain.iter().position(|other| *other == link) {
            let cycle: Vec<&str> = state.chain[start..].iter().map(|(_, name)| name.as_str()).chain([name]).collect();
            return Err(Error::new(
                at.clone(),
                format!("services extend each other in a cycle: {}", cycle.join(" -> ")),
            ));
        }
        check_depth(at, state.chain.len(), "extended services")?;
        let mut service = self.service(state, at, file, name)?;
        let Some(extends) = service.remove("extends").filter(|extends| !extends.is_null()) else { return Ok(service) };
        let other = match extends.field("file") {
            "" => file.map(Path::to_owned),
            path => Some(local(&extends, file.and_then(Path::parent).unwrap_or(state.scope.dir), path)?),
        };
        state.chain.push(link);
        let mut base = self.extend(state, &extends.at, other.as_deref(), extends.field("service"))?;
        state.chain.pop();
        base.settle();
        let (at, tag) = (service.at.clone(), std::mem::replace(&mut service.tag, Tag::Merge));
        merge(&mut base, service, &SERVICE);
        Ok(Node { at, tag, ..base })
    }

    /// Returns a service in long syntax. Only that service of another file has to be valid.
    fn service(
        &mut self,
        state: &mut Inheritance<'_>,
        at: &Position,
        file: Option<&Path>,
        name: &str,
    ) -> Result<Node, Error> {
        let missing = |place: &str| {
            Error::new(at.clone(), format!("extends names the service {}, which {place} lacks", quoted(name)))
        };
        let Some(file) = file else {
            return self.session.copy(at, state.services.get(name).ok_or_else(|| missing("this file"))?, 0);
        };
        if !state.files.contains_key(file) {
            state.files.insert(file.to_owned(), self.read(at, file)?);
        }
        let mut merged: Option<Node> = None;
        for written in state.files[file].iter().filter_map(|document| document.get("services")?.get(name)) {
            let mut service = self.session.copy(at, written, 0)?;
            self.interpolate(state.scope, &mut service)?;
            expand(self.session, &mut service, &SERVICE, &format!("services.{name}"))?;
            self.base(file.parent().unwrap_or(file)).service(&mut service, &mut self.relative_binds);
            merge(merged.get_or_insert_with(|| written.with(Data::Null)), service, &SERVICE);
        }
        merged.ok_or_else(|| missing(&self.session.place(file).file))
    }

    /// Gives the variables that are listed without a value the one that they have in this scope.
    fn inherit_variables(&mut self, scope: &Scope<'_>, model: &mut Node) -> Result<(), Error> {
        let mut room = Ok(());
        for path in [&["services", "*", "environment"][..], &["services", "*", "build", "args"]] {
            model.each(path, &mut |variables| {
                let Data::Map(entries) = &mut variables.data else { return };
                for (name, node) in entries.iter_mut().filter(|(_, node)| node.is_null()) {
                    if let (Some(value), true) = (scope.variables.get(name), room.is_ok()) {
                        room = self.session.spend(&node.at, 0, value.len());
                        self.session.inputs.variables.insert(name.clone());
                        node.data = Data::Text(value.clone());
                        node.substituted = Some(Variables::from([(name.clone(), value.clone())]).into());
                    }
                }
            });
        }
        for section in ["secrets", "configs"] {
            model.each(&[section, "*"], &mut |file| {
                if let Some((name, value)) = scope.variables.get_key_value(file.field("environment")) {
                    self.file_variables.entry(name.clone()).or_insert_with(|| value.clone());
                }
            });
        }
        room
    }
}

/// Resolves the path of a file that `entry` names.
fn local(entry: &Node, dir: &Path, path: &str) -> Result<PathBuf, Error> {
    if path.contains("://") || path.starts_with("git@") {
        return Err(entry.error(format!("{} is not on this machine; download it and name the copy", quoted(path))));
    }
    Ok(join(dir, Path::new(path)))
}
