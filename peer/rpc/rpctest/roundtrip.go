package rpctest

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
)

// CheckRoundTrip fills every exported field of a T with a random value, and fails the test unless
// the value survives encode, the wire format and decode. It finds a field that a converter omits.
func CheckRoundTrip[T any, M proto.Message](t *testing.T, encode func(T) M, decode func(M) T) {
	t.Helper()
	seed := rand.Uint64()
	var want T
	fillValue(reflect.ValueOf(&want).Elem(), rand.New(rand.NewPCG(seed, 0)))
	if got := decode(Transmit(t, encode(want))); !reflect.DeepEqual(got, want) {
		t.Errorf("%T with seed %d:\n got %+v\nwant %+v", want, seed, got, want)
	}
}

// Transmit marshals m and returns the unmarshaled copy, as a peer would receive it.
func Transmit[M proto.Message](t *testing.T, m M) M {
	t.Helper()
	data, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	received := m.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(data, received); err != nil {
		t.Fatal(err)
	}
	return received.(M)
}

func fillValue(v reflect.Value, random *rand.Rand) {
	n := 1 + random.Int64N(1<<30)
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(n, 1)))
	case v.CanInt():
		v.SetInt(n)
	case v.CanUint():
		v.SetUint(uint64(n))
	case v.CanFloat():
		v.SetFloat(float64(n) / 4)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString(fmt.Sprint("s", n))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillValue(v.Elem(), random)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillValue(v.Index(0), random)
	case v.Kind() == reflect.Map:
		key := reflect.New(v.Type().Key()).Elem()
		value := reflect.New(v.Type().Elem()).Elem()
		fillValue(key, random)
		fillValue(value, random)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, value)
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			if field.CanSet() {
				fillValue(field, random)
			}
		}
	default:
		panic("cannot fill a " + v.Type().String())
	}
}
