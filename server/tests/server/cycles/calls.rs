//! Finds the calls of inherent methods between the modules of a crate.
//!
//! A receiver's type comes from declarations: of `self`, parameters, fields and return values,
//! followed through `let`. Calls that need more inference are missed, such as those on the elements
//! of a collection or through a trait, so the result is a lower bound.

use std::collections::{BTreeMap, BTreeSet};

use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, GenericArgument, ImplItem, Item, Pat, PathArguments, ReturnType};

use crate::sources::{Module, Sources, imported_paths};

/// Generic types that are treated as the type that they contain.
const WRAPPERS: [&str; 7] = ["Arc", "Box", "Mutex", "Option", "Rc", "RefCell", "Result"];

/// Methods of the wrappers that return the wrapper or what it contains.
const WRAPPER_METHODS: [&str; 9] =
    ["as_mut", "as_ref", "borrow", "borrow_mut", "clone", "expect", "lock", "take", "unwrap"];

/// A call of `method`, written `Type::name`, which the module `to` defines.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Call {
    pub(crate) from: Module,
    pub(crate) to: Module,
    pub(crate) method: String,
}

/// The calls from one module to another, outside test code.
pub(crate) fn between_modules(sources: &Sources) -> BTreeSet<Call> {
    let files: Files<'_> =
        sources.iter().map(|(module, text)| (module, production_items(module, text))).collect();
    let index = Index::new(sources, &files);
    let mut calls = BTreeSet::new();
    for (module, items) in &files {
        let variables = Variables::new();
        let mut scanner = Scanner { index: &index, module, owner: None, variables, calls };
        items.iter().for_each(|item| scanner.visit_item(item));
        calls = scanner.calls;
    }
    calls
}

type Files<'s> = BTreeMap<&'s Module, Vec<Item>>;

fn production_items(module: &Module, text: &str) -> Vec<Item> {
    let file = syn::parse_file(text).unwrap_or_else(|error| panic!("{module:?}: {error}"));
    let is_production = |item: &Item| match item {
        Item::Fn(item) => !is_test_only(&item.attrs),
        Item::Impl(item) => !is_test_only(&item.attrs),
        Item::Mod(item) => !is_test_only(&item.attrs),
        _ => true,
    };
    file.items.into_iter().filter(is_production).collect()
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|cfg| cfg.parse_args::<syn::Ident>().is_ok_and(|name| name == "test"))
}

/// A struct or enum of the crate. Several modules may declare the same name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Type {
    module: Module,
    name: String,
}

struct Method {
    module: Module,
    returns: Option<Type>,
}

/// The crate's declarations. Fields and methods are keyed by their owner and their name.
#[derive(Default)]
struct Index {
    types: Vec<Type>,
    imports: BTreeMap<Module, Vec<Vec<String>>>,
    fields: BTreeMap<(Type, String), Type>,
    methods: BTreeMap<(Type, String), Method>,
}

impl Index {
    fn new(sources: &Sources, files: &Files<'_>) -> Self {
        let mut index = Self::default();
        for (&module, items) in files {
            index.imports.insert(module.clone(), imported_paths(&sources[module], module));
            index.types.extend(items.iter().filter_map(|item| declared_type(module, item)));
        }
        for (module, items) in files {
            for item in items {
                match item {
                    Item::Struct(item) => index.add_fields(module, item),
                    Item::Impl(item) if item.trait_.is_none() => index.add_methods(module, item),
                    _ => {}
                }
            }
        }
        index
    }

    fn add_fields(&mut self, module: &Module, item: &syn::ItemStruct) {
        let owner = Type { module: module.clone(), name: item.ident.to_string() };
        for (position, field) in item.fields.iter().enumerate() {
            let Some(ty) = self.resolve(module, Some(&owner), &field.ty) else { continue };
            let name = field.ident.as_ref().map_or(position.to_string(), ToString::to_string);
            self.fields.insert((owner.clone(), name), ty);
        }
    }

    fn add_methods(&mut self, module: &Module, block: &syn::ItemImpl) {
        let Some(owner) = self.resolve(module, None, &block.self_ty) else { return };
        for item in &block.items {
            let ImplItem::Fn(function) = item else { continue };
            let returns = match &function.sig.output {
                ReturnType::Type(_, ty) => self.resolve(module, Some(&owner), ty),
                ReturnType::Default => None,
            };
            let key = (owner.clone(), function.sig.ident.to_string());
            self.methods.insert(key, Method { module: module.clone(), returns });
        }
    }

    /// The type that `ty` means in `module`, without references and wrappers. `owner` is `Self`.
    fn resolve(&self, module: &Module, owner: Option<&Type>, ty: &syn::Type) -> Option<Type> {
        let last = match ty {
            syn::Type::Reference(ty) => return self.resolve(module, owner, &ty.elem),
            syn::Type::Path(ty) => ty.path.segments.last()?,
            _ => return None,
        };
        match &last.arguments {
            PathArguments::AngleBracketed(list) if WRAPPERS.iter().any(|w| last.ident == w) => {
                let GenericArgument::Type(inner) = list.args.first()? else { return None };
                self.resolve(module, owner, inner)
            }
            _ => self.resolve_name(module, owner, &last.ident.to_string()),
        }
    }

    fn resolve_name(&self, module: &Module, owner: Option<&Type>, name: &str) -> Option<Type> {
        if name == "Self" {
            return owner.cloned();
        }
        let mut paths = self.imports[module].iter().filter_map(|path| path.split_last());
        let scope = paths.find(|(last, _)| *last == name).map_or(&module[..], |(_, scope)| scope);
        // A module may re-export a type from a submodule; its own declaration takes precedence.
        let in_scope = |ty: &&Type| ty.name == name && ty.module.starts_with(scope);
        self.types.iter().filter(in_scope).min_by_key(|ty| ty.module.len()).cloned()
    }
}

fn declared_type(module: &Module, item: &Item) -> Option<Type> {
    let name = match item {
        Item::Struct(item) => &item.ident,
        Item::Enum(item) => &item.ident,
        _ => return None,
    };
    Some(Type { module: module.clone(), name: name.to_string() })
}

/// The variables in scope whose types are known.
type Variables = BTreeMap<String, Type>;

/// Collects the calls of one module.
struct Scanner<'i> {
    index: &'i Index,
    module: &'i Module,
    /// The type of the enclosing `impl` block.
    owner: Option<Type>,
    variables: Variables,
    calls: BTreeSet<Call>,
}

impl Scanner<'_> {
    fn record(&mut self, key: Option<(Type, String)>) {
        let Some(((owner, name), method)) =
            key.and_then(|key| self.index.methods.get_key_value(&key))
        else {
            return;
        };
        if method.module != *self.module {
            let (from, to) = (self.module.clone(), method.module.clone());
            self.calls.insert(Call { from, to, method: format!("{}::{name}", owner.name) });
        }
    }

    /// Splits `Type::name`.
    fn associated_item(&self, path: &syn::Path) -> Option<(Type, String)> {
        let mut names = path.segments.iter().rev().map(|segment| segment.ident.to_string());
        let (name, owner) = (names.next()?, names.next()?);
        Some((self.index.resolve_name(self.module, self.owner.as_ref(), &owner)?, name))
    }

    fn type_of(&self, expr: &Expr) -> Option<Type> {
        match expr {
            Expr::Path(expr) => self.type_of_variable(&expr.path.get_ident()?.to_string()),
            Expr::Field(expr) => self.type_of_field(self.type_of(&expr.base)?, &expr.member),
            Expr::MethodCall(call) => {
                let key = (self.type_of(&call.receiver)?, call.method.to_string());
                match self.index.methods.get(&key) {
                    Some(method) => method.returns.clone(),
                    None => WRAPPER_METHODS.contains(&&*key.1).then_some(key.0),
                }
            }
            Expr::Call(call) => {
                let Expr::Path(function) = &*call.func else { return None };
                self.index.methods.get(&self.associated_item(&function.path)?)?.returns.clone()
            }
            Expr::Paren(syn::ExprParen { expr, .. })
            | Expr::Reference(syn::ExprReference { expr, .. })
            | Expr::Try(syn::ExprTry { expr, .. })
            | Expr::Unary(syn::ExprUnary { expr, .. }) => self.type_of(expr),
            _ => None,
        }
    }

    fn type_of_variable(&self, name: &str) -> Option<Type> {
        match (name, self.variables.get(name)) {
            ("self", _) => self.owner.clone(),
            // Closures take the shard under this name without declaring its type.
            ("shard", None) => self.index.resolve_name(self.module, None, "Shard"),
            (_, ty) => ty.cloned(),
        }
    }

    fn type_of_field(&self, owner: Type, member: &syn::Member) -> Option<Type> {
        let name = match member {
            syn::Member::Named(name) => name.to_string(),
            syn::Member::Unnamed(position) => position.index.to_string(),
        };
        self.index.fields.get(&(owner, name)).cloned()
    }

    /// Declares the variables of a pattern that matches a value of type `ty`.
    fn bind(&mut self, pattern: &Pat, ty: Option<Type>) {
        match (pattern, ty) {
            (Pat::Ident(variable), Some(ty)) => {
                self.variables.insert(variable.ident.to_string(), ty);
            }
            (Pat::TupleStruct(some), ty) if some.path.is_ident("Some") => {
                self.bind(&some.elems[0], ty);
            }
            (Pat::Struct(pattern), Some(ty)) => {
                for field in &pattern.fields {
                    self.bind(&field.pat, self.type_of_field(ty.clone(), &field.member));
                }
            }
            _ => self.visit_pat(pattern),
        }
    }

    /// Drops the variables that `visit` declares.
    fn in_scope(&mut self, visit: impl FnOnce(&mut Self)) {
        let outer = self.variables.clone();
        visit(self);
        self.variables = outer;
    }
}

impl Visit<'_> for Scanner<'_> {
    fn visit_item(&mut self, item: &Item) {
        self.in_scope(|scanner| visit::visit_item(scanner, item));
    }

    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        let owner = self.index.resolve(self.module, None, &block.self_ty);
        let outer = std::mem::replace(&mut self.owner, owner);
        visit::visit_item_impl(self, block);
        self.owner = outer;
    }

    fn visit_impl_item_fn(&mut self, function: &syn::ImplItemFn) {
        if !is_test_only(&function.attrs) {
            self.in_scope(|scanner| visit::visit_impl_item_fn(scanner, function));
        }
    }

    fn visit_expr(&mut self, expr: &Expr) {
        match expr {
            Expr::MethodCall(call) => {
                self.record(self.type_of(&call.receiver).map(|ty| (ty, call.method.to_string())));
            }
            Expr::Path(expr) => self.record(self.associated_item(&expr.path)),
            Expr::Let(test) => {
                self.visit_expr(&test.expr);
                return self.bind(&test.pat, self.type_of(&test.expr));
            }
            // The variables of a `let` in a chain of conditions outlive the operator.
            Expr::Binary(_) => return visit::visit_expr(self, expr),
            _ => {}
        }
        self.in_scope(|scanner| visit::visit_expr(scanner, expr));
    }

    fn visit_local(&mut self, local: &syn::Local) {
        let Some(init) = &local.init else { return self.visit_pat(&local.pat) };
        self.visit_local_init(init);
        self.bind(&local.pat, self.type_of(&init.expr));
    }

    fn visit_pat_type(&mut self, typed: &syn::PatType) {
        self.bind(&typed.pat, self.index.resolve(self.module, self.owner.as_ref(), &typed.ty));
    }

    /// A variable of unknown type shadows any earlier one.
    fn visit_pat_ident(&mut self, variable: &syn::PatIdent) {
        self.variables.remove(&variable.ident.to_string());
    }

    /// Scans the macros whose arguments parse as expressions, such as `assert!` and `format!`.
    fn visit_macro(&mut self, call: &syn::Macro) {
        let arguments = call.parse_body_with(Punctuated::<Expr, syn::Token![,]>::parse_terminated);
        arguments.iter().flatten().for_each(|argument| self.visit_expr(argument));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: &str = "struct Shard { store: Store, spare: Option<Box<Store>>, keys: Vec<u8> }
        use crate::store::Store;
        impl Shard { fn get(&self) {} fn store(&self) -> &Store { &self.store } }
        impl Drop for Shard { fn drop(&mut self) {} }";
    const STORE: &str = "struct Store; impl Store { fn new() -> Self { Self } fn get(&self) {} }";

    /// The methods of `SHARD` and `STORE` that a third module calls.
    fn called_by(text: &str) -> Vec<String> {
        let caller = format!("use crate::shard::Shard; {text}");
        let sources = [("shard", SHARD), ("store", STORE), ("caller", &caller)];
        let sources = sources.map(|(name, text)| (vec![name.to_owned()], text.to_owned()));
        between_modules(&sources.into()).into_iter().map(|call| call.method).collect()
    }

    fn called_by_method(body: &str) -> Vec<String> {
        called_by(&format!("impl Shard {{ fn caller(&self) {{ {body} }} }}"))
    }

    #[test]
    fn resolves_methods_of_the_shard() {
        for body in [
            "self.get()",
            "Self::get(self)",
            "run(Shard::get)",
            "run(|shard| shard.get())",
            "run(|other: &mut Shard| other.get())",
            "assert!(self.get(), \"why\")",
        ] {
            assert_eq!(called_by_method(body), ["Shard::get"], "{body}");
        }
    }

    #[test]
    fn resolves_fields_through_their_declared_types() {
        for body in [
            "self.store.get()",
            "self.spare.as_ref()?.get()",
            "let store = &self.store; store.get()",
            "let Self { store, .. } = self; store.get()",
            "if let Some(store) = &self.spare && ready { store.get() }",
            "let it = &self.store; run(|it| it); it.get()",
        ] {
            assert_eq!(called_by_method(body), ["Store::get"], "{body}");
        }
    }

    #[test]
    fn resolves_return_values() {
        assert_eq!(called_by_method("self.store().get()"), ["Shard::store", "Store::get"]);
        let text = "use crate::store::Store; fn caller() { Store::new().get() }";
        assert_eq!(called_by(text), ["Store::get", "Store::new"]);
    }

    #[test]
    fn ignores_what_is_no_inherent_method_of_another_module() {
        for body in [
            "self.keys.get(0)",
            "self.caller()",
            "self.drop()",
            "/* self.get() */ \"self.get()\"",
            "let it = &self.store; let it = unknown(); it.get()",
        ] {
            assert!(called_by_method(body).is_empty(), "{body}");
        }
    }

    #[test]
    fn distinguishes_types_of_the_same_name() {
        assert!(called_by("struct Store; fn caller(store: Store) { store.get() }").is_empty());
        assert!(called_by("use other::Store; fn caller(store: Store) { store.get() }").is_empty());
    }

    #[test]
    fn ignores_test_code() {
        let function = "fn caller(shard: &Shard) { shard.get() }";
        assert_eq!(called_by(function), ["Shard::get"]);
        assert!(called_by(&format!("#[cfg(test)] mod tests {{ {function} }}")).is_empty());
        assert!(called_by(&format!("impl Shard {{ #[cfg(test)] {function} }}")).is_empty());
    }
}
