package main

import (
	"context"
	"fmt"
	"slices"

	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

var colours = []string{"red", "green", "blue"}

// admitter defaults and validates a Widget's colour.
type admitter struct{}

func (admitter) Default(_ context.Context, w *Widget) error {
	if w.Spec.Colour == "" {
		w.Spec.Colour = colours[0]
	}
	return nil
}

func (admitter) ValidateCreate(_ context.Context, w *Widget) (admission.Warnings, error) {
	if !slices.Contains(colours, w.Spec.Colour) {
		return nil, fmt.Errorf("unknown colour %q", w.Spec.Colour)
	}
	return nil, nil
}

func (a admitter) ValidateUpdate(ctx context.Context, _, w *Widget) (admission.Warnings, error) {
	return a.ValidateCreate(ctx, w)
}

func (admitter) ValidateDelete(context.Context, *Widget) (admission.Warnings, error) {
	return nil, nil
}
