package rpc

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
)

// messageTypes are the types of a method's request and response.
type messageTypes struct{ request, response protoreflect.MessageType }

// resolveMethods returns the message types of each unary RPC method that matches one of names. It
// rejects a name that matches nothing, since a typo would otherwise leave a method without
// deduplication.
func resolveMethods(names []string) (map[string]*messageTypes, error) {
	if len(names) == 0 {
		return nil, errors.New("at least one RPC method to deduplicate must be listed")
	}

	resolved := map[string]*messageTypes{}
	for _, name := range names {
		methods := findMethods(name)
		if len(methods) == 0 {
			return nil, fmt.Errorf("%q matches no unary method; use the full method name constant from the generated code", name)
		}

		for _, m := range methods {
			request, requestErr := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
			response, responseErr := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
			if err := errors.Join(requestErr, responseErr); err != nil {
				return nil, fmt.Errorf("find the protobuf types of %s: %w", m.FullName(), err)
			}
			resolved[fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name())] = &messageTypes{request, response}
		}
	}
	return resolved, nil
}

// findMethods returns the unary methods that name selects among those linked into the program.
// "/pkg.Service/Method" selects one, and "/pkg.Service/" all that may have side effects.
func findMethods(name string) []protoreflect.MethodDescriptor {
	serviceName, methodName, _ := strings.Cut(strings.TrimPrefix(name, "/"), "/")
	descriptor, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(serviceName)) // nil if unknown
	service, ok := descriptor.(protoreflect.ServiceDescriptor)
	if !ok {
		return nil
	}

	var found []protoreflect.MethodDescriptor
	for i := range service.Methods().Len() {
		m := service.Methods().Get(i)
		if m.IsStreamingClient() || m.IsStreamingServer() {
			continue
		}

		options, _ := m.Options().(*descriptorpb.MethodOptions)
		readOnly := options.GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS
		if methodName == string(m.Name()) || methodName == "" && !readOnly {
			found = append(found, m)
		}
	}
	return found
}
