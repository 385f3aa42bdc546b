package memredis

import (
	"errors"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// status is a simple reply such as OK. Other replies are int64, string, nil, []any, or an error.
type status string

// interpreter runs one Lua script at a time.
type interpreter struct {
	vm         *lua.LState
	keys, args *lua.LTable // KEYS and ARGV
	compiled   map[string]*lua.LFunction
	do         func(name string, args ...string) any // of the script under way
}

// idle are interpreters for the next scripts of any server: making one, and compiling, costs more than a
// short test. A sync.Pool would drop them at random under the race detector.
var idle = make(chan *interpreter, 16)

// Eval runs a Lua script as Redis does, and returns its reply. do runs the script's commands.
func Eval(text string, keys, args []string, do func(name string, args ...string) any) any {
	var in *interpreter
	select {
	case in = <-idle:
	default:
		in = newInterpreter()
	}
	in.do = do
	reply := in.run(text, keys, args)
	select {
	case idle <- in:
	default:
	}
	return reply
}

func newInterpreter() *interpreter {
	vm := lua.NewState(lua.Options{SkipOpenLibs: true})
	for _, lib := range []lua.LGFunction{lua.OpenBase, lua.OpenTable, lua.OpenString, lua.OpenMath} {
		vm.Push(vm.NewFunction(lib))
		vm.Call(0, 0)
	}
	cacheMatches(vm)
	in := &interpreter{vm: vm, keys: vm.NewTable(), args: vm.NewTable(), compiled: make(map[string]*lua.LFunction)}
	vm.SetGlobal("KEYS", in.keys)
	vm.SetGlobal("ARGV", in.args)
	vm.SetGlobal("redis", vm.SetFuncs(vm.NewTable(), map[string]lua.LGFunction{
		"call":        func(*lua.LState) int { return in.call(true) },
		"pcall":       func(*lua.LState) int { return in.call(false) },
		"error_reply": func(*lua.LState) int { vm.Push(toLua(vm, errors.New(vm.CheckString(1)))); return 1 },
	}))
	return in
}

// cacheMatches makes string.match remember its results. The scripts parse the same entries again and again, and
// gopher-lua compiles the pattern in each call.
func cacheMatches(vm *lua.LState) {
	const maxResults = 4096
	type arguments struct{ text, pattern, start lua.LValue }
	results := make(map[arguments][]lua.LValue)
	library := vm.GetGlobal("string")
	match := vm.GetField(library, "match").(*lua.LFunction).GFunction

	vm.SetField(library, "match", vm.NewFunction(func(vm *lua.LState) int {
		args := arguments{vm.Get(1), vm.Get(2), vm.Get(3)}
		captures, known := results[args]
		if !known {
			for i := match(vm); i > 0; i-- {
				captures = append(captures, vm.Get(-i))
			}
			if len(results) == maxResults {
				clear(results)
			}
			results[args] = captures
		}
		for _, capture := range captures {
			vm.Push(capture)
		}
		return len(captures)
	}))
}

func (in *interpreter) run(text string, keys, args []string) any {
	fn := in.compiled[text]
	if fn == nil {
		var err error
		if fn, err = in.vm.LoadString(text); err != nil {
			panic(err) // a script that does not compile is no input
		}
		fn.Proto.IsVarArg = 0 // scripts have no parameters: this saves a table in each run
		in.compiled[text] = fn
	}
	fill(in.vm, in.keys, keys)
	fill(in.vm, in.args, args)
	if err := in.vm.CallByParam(lua.P{Fn: fn, NRet: 1, Protect: true}); err != nil {
		if raised, ok := errors.AsType[*lua.ApiError](err); ok && raised.Object.Type() == lua.LTTable { // by a command
			return toRedis(raised.Object)
		}
		return err
	}
	defer in.vm.Pop(1)
	return toRedis(in.vm.Get(-1))
}

// call is redis.call, which raises errors, or redis.pcall, which returns them.
func (in *interpreter) call(raises bool) int {
	args := make([]string, in.vm.GetTop())
	for i := range args {
		args[i] = in.vm.ToString(i + 1)
	}
	reply := in.do(strings.ToUpper(args[0]), args[1:]...)
	if _, failed := reply.(error); failed && raises {
		in.vm.Error(toLua(in.vm, reply), 1)
	}
	in.vm.Push(toLua(in.vm, reply))
	return 1
}

// fill replaces the elements of t.
func fill[T any](vm *lua.LState, t *lua.LTable, list []T) *lua.LTable {
	for range t.Len() {
		t.Remove(-1)
	}
	for _, v := range list {
		t.Append(toLua(vm, v))
	}
	return t
}

// toLua converts a command's reply, by the rules of Redis: nil is false.
func toLua(vm *lua.LState, reply any) lua.LValue {
	field := func(name, text string) lua.LValue {
		t := vm.CreateTable(0, 1)
		t.RawSetString(name, lua.LString(text))
		return t
	}
	switch v := reply.(type) {
	case string:
		return lua.LString(v)
	case int64:
		return lua.LNumber(v)
	case []any:
		return fill(vm, vm.CreateTable(len(v), 0), v)
	case status:
		return field("ok", string(v))
	case error:
		return field("err", v.Error())
	}
	return lua.LFalse
}

// toRedis converts what a script returns, by the rules of Redis: numbers lose their fraction,
// and a list ends before the first nil.
func toRedis(v lua.LValue) any {
	switch v := v.(type) {
	case lua.LNumber:
		return int64(v)
	case lua.LString:
		return string(v)
	case lua.LBool:
		if v {
			return int64(1)
		}
	case *lua.LTable:
		if err := v.RawGetString("err"); err != lua.LNil {
			return errors.New(lua.LVAsString(err))
		}
		if ok := v.RawGetString("ok"); ok != lua.LNil {
			return lua.LVAsString(ok)
		}
		list := []any{}
		for i := 1; v.RawGetInt(i) != lua.LNil; i++ {
			list = append(list, toRedis(v.RawGetInt(i)))
		}
		return list
	}
	return nil
}
