package memredis

import (
	"errors"

	lua "github.com/yuin/gopher-lua"
)

// Status is a simple reply such as OK. Other replies are int64, string, nil, []any, or an error.
type Status string

// Interpreter runs Lua scripts as Redis does. It is not safe for concurrent use.
type Interpreter struct {
	vm       *lua.LState
	do       func(command []string) (reply any)
	compiled map[string]*lua.LFunction
}

// NewInterpreter returns one whose scripts give their commands to do.
func NewInterpreter(do func(command []string) (reply any)) *Interpreter {
	vm := lua.NewState(lua.Options{SkipOpenLibs: true})
	for _, lib := range []lua.LGFunction{lua.OpenBase, lua.OpenTable, lua.OpenString, lua.OpenMath} {
		vm.Push(vm.NewFunction(lib))
		vm.Call(0, 0)
	}
	in := &Interpreter{vm, do, make(map[string]*lua.LFunction)}
	vm.SetGlobal("redis", vm.SetFuncs(vm.NewTable(), map[string]lua.LGFunction{
		"call":        func(*lua.LState) int { return in.call(true) },
		"pcall":       func(*lua.LState) int { return in.call(false) },
		"error_reply": func(*lua.LState) int { vm.Push(toLua(vm, errors.New(vm.CheckString(1)))); return 1 },
	}))
	return in
}

// Script is a compiled script, for the Interpreter that made it.
type Script = *lua.LFunction

// Compile compiles a script, once for each text.
func (in *Interpreter) Compile(text string) Script {
	fn := in.compiled[text]
	if fn == nil {
		var err error
		if fn, err = in.vm.LoadString(text); err != nil {
			panic(err) // a script that does not compile is no input
		}
		in.compiled[text] = fn
	}
	return fn
}

// Run runs a script and returns its reply.
func (in *Interpreter) Run(fn Script, keys, args []string) any {
	in.vm.SetGlobal("KEYS", table(in.vm, keys))
	in.vm.SetGlobal("ARGV", table(in.vm, args))
	if err := in.vm.CallByParam(lua.P{Fn: fn, NRet: 1, Protect: true}); err != nil {
		var raised *lua.ApiError
		if errors.As(err, &raised) && raised.Object.Type() == lua.LTTable { // by a command
			return toRedis(raised.Object)
		}
		return err
	}
	defer in.vm.Pop(1)
	return toRedis(in.vm.Get(-1))
}

// call is redis.call, which raises errors, or redis.pcall, which returns them.
func (in *Interpreter) call(raises bool) int {
	args := make([]string, in.vm.GetTop())
	for i := range args {
		args[i] = in.vm.ToString(i + 1)
	}
	reply := in.do(args)
	if _, failed := reply.(error); failed && raises {
		in.vm.Error(toLua(in.vm, reply), 1)
	}
	in.vm.Push(toLua(in.vm, reply))
	return 1
}

func table[T any](vm *lua.LState, list []T) *lua.LTable {
	t := vm.CreateTable(len(list), 0)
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
		return table(vm, v)
	case Status:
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
