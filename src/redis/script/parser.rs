//! Turns tokens into a syntax tree, by recursive descent. It knows only what scripts may use, and refuses the rest.

use super::lexer::Token;
use super::limits::{DEPTH_MAX, Line, LoadError, VARIABLES_MAX, no_command};
use crate::command_table::{self, CommandEntry};
use crate::words::readable;

/// Where the value of a variable is kept during a run.
pub(super) type Slot = usize;

/// The variables that every script has. They take the first slots.
pub(super) const GLOBALS: [&str; 2] = ["KEYS", "ARGV"];

/// A script that was parsed.
#[derive(Debug)]
pub(super) struct Script {
    /// The SHA-1 of its source.
    pub(super) name: String,
    pub(super) body: Vec<Statement>,
    /// About how much memory it takes.
    pub(super) bytes: usize,
    /// How many variables it needs.
    pub(super) slots: usize,
}

#[derive(Debug)]
pub(super) enum Statement {
    /// Also a `local`. Missing values are `nil`. A call alone assigns to no variable.
    Assign(Vec<Slot>, Vec<Expression>),
    /// The first block whose condition holds is run. That of `else` and of `do` is `true`.
    If(Vec<(Expression, Vec<Statement>)>),
    Return(Vec<Expression>),
}

#[derive(Debug)]
pub(super) struct Expression {
    pub(super) kind: Kind,
    pub(super) line: Line,
    /// How deep its tree is.
    height: usize,
}

#[derive(Debug)]
pub(super) enum Kind {
    Nil,
    Boolean(bool),
    Number(f64),
    Text(Vec<u8>),
    Variable(Slot),
    And(Box<[Expression; 2]>),
    Or(Box<[Expression; 2]>),
    /// An operator or a function, with its operands. All of them are evaluated first.
    Apply(Function, Vec<Expression>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Arithmetic(Arithmetic),
    Compare(Comparison),
    Concatenate,
    Negate,
    Not,
    Length,
    Index,
    /// `{a, b}`.
    List,
    /// `{ok = text}` and `redis.status_reply`.
    Status,
    /// `{err = text}`.
    Error,
    ErrorReply,
    Call,
    ProtectedCall,
    ToNumber,
    ToString,
    Type,
    Min,
    Max,
    Floor,
    Ceil,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

const FUNCTIONS: [(&str, Function); 11] = [
    ("redis.call", Function::Call),
    ("redis.pcall", Function::ProtectedCall),
    ("redis.status_reply", Function::Status),
    ("redis.error_reply", Function::ErrorReply),
    ("tonumber", Function::ToNumber),
    ("tostring", Function::ToString),
    ("type", Function::Type),
    ("math.min", Function::Min),
    ("math.max", Function::Max),
    ("math.floor", Function::Floor),
    ("math.ceil", Function::Ceil),
];

const UNARY_PRIORITY: u8 = 8;

struct BinaryOperator {
    /// How tightly it binds its left operand.
    left_priority: u8,
    /// How tightly it binds its right operand. It is lower if the operator is right-associative.
    right_priority: u8,
    /// `and` and `or` have none.
    function: Option<Function>,
}

fn binary_operator(symbol: &str) -> Option<BinaryOperator> {
    let binary = |left_priority, right_priority, function| BinaryOperator { left_priority, right_priority, function };
    let compare = |comparison| binary(3, 3, Some(Function::Compare(comparison)));
    let arithmetic = |left, right, operator| binary(left, right, Some(Function::Arithmetic(operator)));
    Some(match symbol {
        "or" => binary(1, 1, None),
        "and" => binary(2, 2, None),
        "==" => compare(Comparison::Equal),
        "~=" => compare(Comparison::Unequal),
        "<" => compare(Comparison::Less),
        "<=" => compare(Comparison::LessOrEqual),
        ">" => compare(Comparison::Greater),
        ">=" => compare(Comparison::GreaterOrEqual),
        ".." => binary(5, 4, Some(Function::Concatenate)),
        "+" => arithmetic(6, 6, Arithmetic::Add),
        "-" => arithmetic(6, 6, Arithmetic::Subtract),
        "*" => arithmetic(7, 7, Arithmetic::Multiply),
        "/" => arithmetic(7, 7, Arithmetic::Divide),
        "%" => arithmetic(7, 7, Arithmetic::Remainder),
        "^" => arithmetic(10, 9, Arithmetic::Power),
        _ => return None,
    })
}

/// The syntax tree of a script.
pub(super) struct Parsed {
    pub(super) body: Vec<Statement>,
    /// How many slots its variables need.
    pub(super) slots: usize,
}

pub(super) fn parse(tokens: &[(Token<'_>, Line)]) -> Result<Parsed, LoadError> {
    let mut parser = Parser { tokens, variables: GLOBALS.to_vec(), slots: GLOBALS.len(), depth: 0 };
    let body = parser.block()?;
    if *parser.peek() == Token::End { Ok(Parsed { body, slots: parser.slots }) } else { Err(parser.unexpected()) }
}

struct Parser<'a> {
    /// Those that are left. The last one is never taken.
    tokens: &'a [(Token<'a>, Line)],
    /// The names that are in scope, by slot.
    variables: Vec<&'a str>,
    slots: usize,
    depth: usize,
}

impl<'a> Parser<'a> {
    fn peek(&self) -> &'a Token<'a> {
        &self.tokens[0].0
    }

    fn line(&self) -> Line {
        self.tokens[0].1
    }

    fn advance(&mut self) {
        self.tokens = &self.tokens[usize::from(self.tokens.len() > 1)..];
    }

    fn accept(&mut self, symbol: &'static str) -> bool {
        let is_next = *self.peek() == Token::Fixed(symbol);
        if is_next {
            self.advance();
        }
        is_next
    }

    fn expect(&mut self, symbol: &'static str) -> Result<(), LoadError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.unexpected()) }
    }

    fn name(&mut self) -> Result<&'a str, LoadError> {
        let Token::Name(name) = *self.peek() else { return Err(self.unexpected()) };
        self.advance();
        Ok(name)
    }

    fn error(&self, what: impl Into<String>) -> LoadError {
        LoadError { line: self.line(), what: what.into() }
    }

    fn unexpected(&self) -> LoadError {
        self.error(match self.peek() {
            Token::Fixed(word @ ("for" | "while" | "repeat" | "break")) => format!("`{word}`: there are no loops"),
            Token::Fixed("function") => "`function`: there are no functions".into(),
            Token::Fixed(symbol) => format!("`{symbol}` is not possible here"),
            Token::Name(name) => format!("`{}` is not possible here", readable(name.as_bytes())),
            Token::Number(_) | Token::Text(_) => "a value is not possible here".into(),
            Token::End => "it ends too early".into(),
        })
    }

    fn too_deep(&self) -> LoadError {
        self.error(format!("it is nested more than {DEPTH_MAX} levels deep"))
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, LoadError>) -> Result<T, LoadError> {
        if self.depth == DEPTH_MAX {
            return Err(self.too_deep());
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    /// One or more items, separated by commas.
    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, LoadError>) -> Result<Vec<T>, LoadError> {
        let mut items = vec![item(self)?];
        while self.accept(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn is_at_block_end(&self) -> bool {
        matches!(self.peek(), Token::End | Token::Fixed("end" | "else" | "elseif"))
    }

    fn block(&mut self) -> Result<Vec<Statement>, LoadError> {
        let outer_variables = self.variables.len();
        let mut statements = Vec::new();
        while !self.is_at_block_end() && !matches!(statements.last(), Some(Statement::Return(_))) {
            statements.push(self.nested(Self::statement)?);
            self.accept(";");
        }
        self.variables.truncate(outer_variables);
        Ok(statements)
    }

    /// A `local`, a `return`, an `if`, a `do`, a call or an assignment.
    fn statement(&mut self) -> Result<Statement, LoadError> {
        if self.accept("local") {
            let names = self.list(Self::name)?;
            // The values do not see the new names.
            let values = if self.accept("=") { self.list(Self::expression)? } else { Vec::new() };
            let first = self.variables.len();
            self.variables.extend(names);
            if self.variables.len() > GLOBALS.len() + VARIABLES_MAX {
                return Err(self.error(format!("it has more than {VARIABLES_MAX} variables")));
            }
            self.slots = self.slots.max(self.variables.len());
            return Ok(Statement::Assign((first..self.variables.len()).collect(), values));
        }

        if self.accept("return") {
            let is_empty = self.is_at_block_end() || *self.peek() == Token::Fixed(";");
            return Ok(Statement::Return(if is_empty { Vec::new() } else { self.list(Self::expression)? }));
        }
        if matches!(self.peek(), Token::Fixed("if" | "do")) {
            return self.branches();
        }

        // A name that is not a variable can only begin a call.
        let Token::Name(name) = *self.peek() else { return Err(self.unexpected()) };
        if self.slot_of(name).is_none() {
            return Ok(Statement::Assign(Vec::new(), vec![self.call()?]));
        }

        // An assignment. `KEYS` and `ARGV` cannot be its targets.
        let targets = self.list(|parser| {
            let name = parser.name()?;
            let slot = parser.slot_of(name).filter(|slot| *slot >= GLOBALS.len());
            slot.ok_or_else(|| parser.error(format!("`{}` is not a local variable", readable(name.as_bytes()))))
        })?;
        self.expect("=")?;
        Ok(Statement::Assign(targets, self.list(Self::expression)?))
    }

    /// An `if`, or a `do`.
    fn branches(&mut self) -> Result<Statement, LoadError> {
        let mut branches = Vec::new();
        while self.accept(if branches.is_empty() { "if" } else { "elseif" }) {
            let condition = self.expression()?;
            self.expect("then")?;
            branches.push((condition, self.block()?));
        }
        if self.accept(if branches.is_empty() { "do" } else { "else" }) {
            branches.push((self.node(Kind::Boolean(true), self.line())?, self.block()?));
        }
        self.expect("end")?;
        Ok(Statement::If(branches))
    }

    fn slot_of(&self, name: &str) -> Option<Slot> {
        self.variables.iter().rposition(|variable| *variable == name)
    }

    /// Chains such as `a + b + c` are parsed without recursion, but make a deep tree. So its height is limited, too.
    fn node(&self, kind: Kind, line: Line) -> Result<Expression, LoadError> {
        let operands = match &kind {
            Kind::And(pair) | Kind::Or(pair) => pair.as_slice(),
            Kind::Apply(_, operands) => operands.as_slice(),
            _ => &[],
        };
        let height = 1 + operands.iter().map(|operand| operand.height).max().unwrap_or(0);
        if height > DEPTH_MAX { Err(self.too_deep()) } else { Ok(Expression { kind, line, height }) }
    }

    fn expression(&mut self) -> Result<Expression, LoadError> {
        self.nested(|parser| parser.operators_above(0))
    }

    /// An expression whose binary operators bind more tightly than `priority`.
    fn operators_above(&mut self, priority: u8) -> Result<Expression, LoadError> {
        let line = self.line();
        let unary = [("not", Function::Not), ("-", Function::Negate), ("#", Function::Length)];
        let mut left = match unary.into_iter().find(|&(symbol, _)| self.accept(symbol)) {
            Some((_, function)) => {
                let operand = self.nested(|parser| parser.operators_above(UNARY_PRIORITY))?;
                self.node(Kind::Apply(function, vec![operand]), line)?
            }
            None => self.operand()?,
        };

        while let Token::Fixed(symbol) = *self.peek()
            && let Some(BinaryOperator { left_priority, right_priority, function }) = binary_operator(symbol)
            && left_priority > priority
        {
            let line = self.line();
            self.advance();
            let right = self.nested(|parser| parser.operators_above(right_priority))?;
            let kind = match function {
                Some(function) => Kind::Apply(function, vec![left, right]),
                None if symbol == "and" => Kind::And(Box::new([left, right])),
                None => Kind::Or(Box::new([left, right])),
            };
            left = self.node(kind, line)?;
        }
        Ok(left)
    }

    fn operand(&mut self) -> Result<Expression, LoadError> {
        let line = self.line();
        let literal = match self.peek() {
            Token::Fixed("nil") => Kind::Nil,
            Token::Fixed("true") => Kind::Boolean(true),
            Token::Fixed("false") => Kind::Boolean(false),
            Token::Number(number) => Kind::Number(*number),
            Token::Text(text) => Kind::Text(text.clone()),
            Token::Fixed("{") => return self.table(),
            _ => return self.indexed(),
        };
        self.advance();
        self.node(literal, line)
    }

    /// A variable, a call or an expression in parentheses, with any indexes behind it.
    fn indexed(&mut self) -> Result<Expression, LoadError> {
        let line = self.line();
        let mut value = match *self.peek() {
            Token::Name(name) if let Some(slot) = self.slot_of(name) => {
                self.advance();
                self.node(Kind::Variable(slot), line)?
            }
            Token::Name(_) => self.call()?,
            _ => {
                self.expect("(")?;
                let inner = self.expression()?;
                self.expect(")")?;
                inner
            }
        };

        // `value.field` means `value["field"]`.
        loop {
            let index = if self.accept("[") {
                let index = self.expression()?;
                self.expect("]")?;
                index
            } else if self.accept(".") {
                let field = self.name()?;
                self.node(Kind::Text(field.into()), line)?
            } else {
                return Ok(value);
            };
            value = self.node(Kind::Apply(Function::Index, vec![value, index]), line)?;
        }
    }

    /// A call of one of the [`FUNCTIONS`].
    fn call(&mut self) -> Result<Expression, LoadError> {
        let line = self.line();
        let mut name = self.name()?.to_owned();
        if self.accept(".") {
            name = format!("{name}.{}", self.name()?);
        }
        let Some((_, function)) = FUNCTIONS.into_iter().find(|(known, _)| *known == name) else {
            let what = format!("`{}` is neither a local variable nor a supported function", readable(name.as_bytes()));
            return Err(LoadError { line, what });
        };

        self.expect("(")?;
        let arguments = self.list(Self::expression)?;
        // If the name of a command is a literal, an unsupported one is refused already when the script is loaded.
        match (function, &arguments[0].kind) {
            (Function::Call | Function::ProtectedCall, Kind::Text(command))
                if !command_table::find(command).is_some_and(CommandEntry::is_about_counters) =>
            {
                return Err(LoadError { line, what: no_command(command) });
            }
            (Function::Call | Function::ProtectedCall | Function::Min | Function::Max, _) => {}
            _ if arguments.len() > 1 => return Err(self.error(format!("`{name}` takes only one argument"))),
            _ => {}
        }
        self.expect(")")?;
        self.node(Kind::Apply(function, arguments), line)
    }

    /// A list, `{ok = text}` or `{err = text}`.
    fn table(&mut self) -> Result<Expression, LoadError> {
        let line = self.line();
        self.expect("{")?;
        let function = match self.tokens {
            [(Token::Name("ok"), _), (Token::Fixed("="), _), ..] => Function::Status,
            [(Token::Name("err"), _), (Token::Fixed("="), _), ..] => Function::Error,
            [(Token::Name(_), _), (Token::Fixed("="), _), ..] => {
                return Err(self.error("a table has no fields but `ok` or `err`"));
            }
            _ => Function::List,
        };

        let mut items = Vec::new();
        if function == Function::List {
            while *self.peek() != Token::Fixed("}") {
                items.push(self.expression()?);
                if !self.accept(",") && !self.accept(";") {
                    break;
                }
            }
        } else {
            self.name()?;
            self.expect("=")?;
            items.push(self.expression()?);
        }
        self.expect("}")?;
        self.node(Kind::Apply(function, items), line)
    }
}
