// Prints what the Go packages in some folders export, one entry a line.
//
// It only parses, so it needs none of their dependencies. Names of parameters are left out,
// because callers do not depend on them.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"os"
	"path/filepath"
	"reflect"
	"strings"
)

func main() {
	for _, folder := range os.Args[1:] {
		paths, err := filepath.Glob(filepath.Join(folder, "*.go"))
		if err != nil {
			log.Fatal(err)
		}
		for _, path := range paths {
			if !strings.HasSuffix(path, "_test.go") {
				printFile(path)
			}
		}
	}
}

func printFile(path string) {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
	if err != nil {
		log.Fatal(err)
	}
	ast.FileExports(file)
	ast.Inspect(file, func(node ast.Node) bool {
		if signature, ok := node.(*ast.FuncType); ok {
			dropNames(signature.Params)
			dropNames(signature.Results)
		}
		return true
	})
	prefix := file.Name.Name + "."
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			printFunction(prefix, node)
		case *ast.TypeSpec:
			printType(prefix+node.Name.Name, node.Type)
		case *ast.ValueSpec:
			for _, name := range node.Names {
				fmt.Println(prefix + name.Name)
				if node.Type != nil {
					fmt.Println(prefix+name.Name, "has type", types.ExprString(node.Type))
				}
			}
		default:
			return true
		}
		return false
	})
}

func printFunction(prefix string, function *ast.FuncDecl) {
	if function.Recv != nil {
		receiver := types.ExprString(function.Recv.List[0].Type)
		if !ast.IsExported(strings.TrimPrefix(receiver, "*")) {
			return
		}
		prefix += "(" + receiver + ")."
	}
	fmt.Println(prefix+function.Name.Name, types.ExprString(function.Type))
}

// An interface is one entry, because a new method breaks its users. So is the list of a struct's
// fields, because a new one breaks conversions, and literals without field names. Other packages
// can write neither for a struct with an unexported field.
func printType(name string, definition ast.Expr) {
	structure, ok := definition.(*ast.StructType)
	if !ok {
		fmt.Println(name, types.ExprString(definition))
		return
	}
	fmt.Println(name, "struct")
	if !structure.Incomplete {
		fmt.Println(name, "has only the fields", fieldNames(structure))
	}
	for _, field := range structure.Fields.List {
		if len(field.Names) == 0 {
			fmt.Println(name, "embeds", types.ExprString(field.Type))
		}
		for _, member := range field.Names {
			printType(name+"."+member.Name, field.Type)
			printJSONKey(name+"."+member.Name, field.Tag)
		}
	}
}

func fieldNames(structure *ast.StructType) (names []string) {
	for _, field := range structure.Fields.List {
		if len(field.Names) == 0 {
			names = append(names, types.ExprString(field.Type))
		}
		for _, member := range field.Names {
			names = append(names, member.Name)
		}
	}
	return names
}

func printJSONKey(name string, tag *ast.BasicLit) {
	if tag == nil {
		return
	}
	options := reflect.StructTag(strings.Trim(tag.Value, "`")).Get("json")
	if key, _, _ := strings.Cut(options, ","); key != "" {
		fmt.Println(name, "has JSON key", key)
	}
}

func dropNames(fields *ast.FieldList) {
	if fields == nil {
		return
	}
	var unnamed []*ast.Field
	for _, field := range fields.List {
		for range max(1, len(field.Names)) {
			unnamed = append(unnamed, &ast.Field{Type: field.Type})
		}
	}
	fields.List = unnamed
}
