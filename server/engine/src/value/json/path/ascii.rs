//! Restricts `\d`, `\s`, `\w`, `\b` and `(?i)` to ASCII, while dots and classes still match whole characters.
//!
//! The library has no such mode. Its `\w` compiles to hundreds of states, and folding a wide class takes milliseconds.

use regex_syntax::ast::{
    Ast, ClassAscii, ClassAsciiKind, ClassBracketed, ClassPerlKind, ClassSet, ClassSetItem, ClassSetRange,
    ClassSetUnion, Flag, Flags, FlagsItem, FlagsItemKind, Group, GroupKind, Literal, LiteralKind,
};

/// `ignores_case` is the state of the `i` flag, which this applies and removes.
pub(super) fn restrict(ast: &mut Ast, ignores_case: &mut bool) {
    let span = *ast.span();
    let class = |mut item, ignores_case| {
        restrict_item(&mut item, ignores_case);
        Ast::class_bracketed(ClassBracketed { span, negated: false, kind: ClassSet::Item(item) })
    };
    match ast {
        Ast::Flags(set) => take_flag(&mut set.flags, ignores_case),
        Ast::Group(group) => {
            let mut inner = *ignores_case;
            if let GroupKind::NonCapturing(flags) = &mut group.kind {
                take_flag(flags, &mut inner);
            }
            restrict(&mut group.ast, &mut inner);
        }
        Ast::Concat(all) => all.asts.iter_mut().for_each(|ast| restrict(ast, ignores_case)),
        Ast::Alternation(all) => all.asts.iter_mut().for_each(|ast| restrict(ast, ignores_case)),
        Ast::Repetition(repetition) => restrict(&mut repetition.ast, ignores_case),
        Ast::Assertion(_) => {
            let items = [FlagsItemKind::Negation, FlagsItemKind::Flag(Flag::Unicode)]
                .map(|kind| FlagsItem { span, kind });
            let kind = GroupKind::NonCapturing(Flags { span, items: items.into() });
            *ast = Ast::group(Group { span, kind, ast: Box::new(ast.clone()) });
        }
        Ast::Literal(literal) if *ignores_case => {
            *ast = class(ClassSetItem::Literal((**literal).clone()), true)
        }
        Ast::ClassPerl(perl) => *ast = class(ClassSetItem::Perl((**perl).clone()), false),
        Ast::ClassBracketed(bracketed) => restrict_set(&mut bracketed.kind, *ignores_case),
        Ast::Empty(_) | Ast::Literal(_) | Ast::Dot(_) | Ast::ClassUnicode(_) => {}
    }
}

fn take_flag(flags: &mut Flags, ignores_case: &mut bool) {
    *ignores_case = flags.flag_state(Flag::CaseInsensitive).unwrap_or(*ignores_case);
    flags
        .items
        .retain(|item| !matches!(item.kind, FlagsItemKind::Flag(Flag::CaseInsensitive | Flag::Unicode)));
}

fn restrict_set(set: &mut ClassSet, ignores_case: bool) {
    match set {
        ClassSet::Item(item) => restrict_item(item, ignores_case),
        ClassSet::BinaryOp(operation) => {
            restrict_set(&mut operation.lhs, ignores_case);
            restrict_set(&mut operation.rhs, ignores_case);
        }
    }
}

fn restrict_item(item: &mut ClassSetItem, ignores_case: bool) {
    match item {
        ClassSetItem::Perl(perl) => {
            let kind = match perl.kind {
                ClassPerlKind::Digit => ClassAsciiKind::Digit,
                ClassPerlKind::Space => ClassAsciiKind::Space,
                ClassPerlKind::Word => ClassAsciiKind::Word,
            };
            *item = ClassSetItem::Ascii(ClassAscii { span: perl.span, kind, negated: perl.negated });
        }
        ClassSetItem::Bracketed(bracketed) => restrict_set(&mut bracketed.kind, ignores_case),
        ClassSetItem::Union(all) => all.items.iter_mut().for_each(|item| restrict_item(item, ignores_case)),
        ClassSetItem::Ascii(ClassAscii {
            kind: kind @ (ClassAsciiKind::Lower | ClassAsciiKind::Upper),
            ..
        }) if ignores_case => *kind = ClassAsciiKind::Alpha,
        &mut ClassSetItem::Literal(Literal { c, .. }) if ignores_case => add_other_case(item, c, c),
        &mut ClassSetItem::Range(ClassSetRange {
            start: Literal { c: first, .. },
            end: Literal { c: last, .. },
            ..
        }) if ignores_case => add_other_case(item, first, last),
        ClassSetItem::Empty(_)
        | ClassSetItem::Literal(_)
        | ClassSetItem::Range(_)
        | ClassSetItem::Ascii(_)
        | ClassSetItem::Unicode(_) => {}
    }
}

fn add_other_case(item: &mut ClassSetItem, first: char, last: char) {
    let span = *item.span();
    let swapped =
        |letter: char| Literal { span, kind: LiteralKind::Verbatim, c: (letter as u8 ^ 0x20).into() };
    let mut items = vec![item.clone()];
    for (start, end) in [(first.max('a'), last.min('z')), (first.max('A'), last.min('Z'))] {
        if start <= end {
            items.push(ClassSetItem::Range(ClassSetRange { span, start: swapped(start), end: swapped(end) }));
        }
    }
    *item = ClassSetItem::Union(ClassSetUnion { span, items });
}
