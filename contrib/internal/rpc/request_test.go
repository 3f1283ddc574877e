package rpc

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/structpb"
)

func TestCanonical_AllocatesInProportionToADeepMessage(t *testing.T) { // not parallel: it counts the process's allocations
	for name, nest := range map[string]func(*structpb.Value) *structpb.Value{
		"lists": func(v *structpb.Value) *structpb.Value {
			return structpb.NewListValue(&structpb.ListValue{Values: []*structpb.Value{v}})
		},
		"maps": func(v *structpb.Value) *structpb.Value {
			return structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{"a": v}})
		},
	} {
		message := structpb.NewStringValue(strings.Repeat("x", 1<<20))
		for range 3000 {
			message = nest(message)
		}

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		wire, err := canonical(message)
		runtime.ReadMemStats(&after)
		if err != nil {
			t.Fatal(err)
		}

		if copies := int(after.TotalAlloc-before.TotalAlloc) / len(wire); copies > 20 {
			t.Errorf("%s: allocated %d times the message's size, want at most 20", name, copies)
		}
	}
}

// Fingerprints are stored, so the result for a message must never change.
func TestCanonical_AgreesWithTheReferenceOnRandomMessages(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	kinds := []proto.Message{&structpb.Value{}, &descriptorpb.DescriptorProto{}}

	const messages = 6000
	reordered := 0
	for i := range messages {
		message := kinds[i%len(kinds)].ProtoReflect().New()
		wire := randomMessage(random, message.Descriptor(), 5)
		if err := proto.Unmarshal(wire, message.Interface()); err != nil {
			t.Fatal(err)
		}
		plain, err := proto.MarshalOptions{Deterministic: true}.Marshal(message.Interface())
		if err != nil {
			t.Fatal(err)
		}

		want := slices.Clone(plain)
		sortInPlace(want, message.Descriptor())
		got, err := canonical(message.Interface())
		if err != nil || !bytes.Equal(got, want) {
			t.Fatalf("message %x: got %x, %v, want %x", wire, got, err, want)
		}
		if !bytes.Equal(got, plain) {
			reordered++
		}
	}
	if reordered < messages/4 {
		t.Errorf("only %d of %d messages needed sorting", reordered, messages)
	}
}

// randomMessage encodes a message with random fields. Those whose number or wire type is not in the
// descriptor become unknown fields, which Marshal writes last.
func randomMessage(random *rand.Rand, message protoreflect.MessageDescriptor, depth int) (wire []byte) {
	// This type has required fields.
	const uninterpreted = "google.protobuf.UninterpretedOption"

	for range random.IntN(2*depth + 1) {
		number := protowire.Number(1 + random.IntN(8))
		if random.IntN(10) == 0 {
			number = protowire.Number(1 + random.IntN(5000))
		}

		known := message.Fields().ByNumber(number)
		switch {
		case random.IntN(5) == 0:
			wire = protowire.AppendTag(wire, number, protowire.VarintType)
			wire = protowire.AppendVarint(wire, random.Uint64N(1000))
		case random.IntN(10) == 0:
			wire = protowire.AppendTag(wire, number, protowire.StartGroupType)
			wire = protowire.AppendGroup(wire, number, []byte{2 << 3, 0, 1 << 3, 0})
		case known == nil || known.Message() == nil:
			wire = protowire.AppendTag(wire, number, protowire.BytesType)
			wire = protowire.AppendString(wire, strings.Repeat("a", random.IntN(200)))
		case known.Message().FullName() != uninterpreted:
			wire = protowire.AppendTag(wire, number, protowire.BytesType)
			wire = protowire.AppendBytes(wire, randomMessage(random, known.Message(), depth-1))
		}
	}
	return wire
}

// sortInPlace is the reference for canonical. It is slow, because it copies a message at every level.
func sortInPlace(wire []byte, message protoreflect.MessageDescriptor) {
	fields := map[protowire.Number][]byte{}
	for rest := wire; len(rest) > 0; {
		number, kind, size := protowire.ConsumeField(rest)
		if known := message.Fields().ByNumber(number); known != nil && known.Message() != nil && kind == protowire.BytesType {
			inner, _ := protowire.ConsumeBytes(rest[protowire.SizeTag(number):])
			sortInPlace(inner, known.Message())
		}
		fields[number], rest = append(fields[number], rest[:size]...), rest[size:]
	}

	for _, number := range slices.Sorted(maps.Keys(fields)) {
		wire = wire[copy(wire, fields[number]):]
	}
}
