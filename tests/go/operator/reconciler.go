package main

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
)

const finalizer = "example.com/receipt"

type reconciler struct {
	client.Client
	pod string
}

func (r *reconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	var w Widget
	if err := r.Get(ctx, request.NamespacedName, &w); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	if w.DeletionTimestamp != nil {
		return ctrl.Result{}, r.finalize(ctx, &w)
	}
	return ctrl.Result{}, r.apply(ctx, &w)
}

func (r *reconciler) apply(ctx context.Context, w *Widget) error {
	if controllerutil.AddFinalizer(w, finalizer) {
		if err := r.Update(ctx, w); err != nil {
			return err
		}
	}
	owned := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: w.Namespace, Name: w.Name}}
	if _, err := controllerutil.CreateOrUpdate(ctx, r.Client, owned, func() error {
		owned.Data = map[string]string{"colour": w.Spec.Colour}
		return ctrl.SetControllerReference(w, owned, r.Scheme())
	}); err != nil {
		return err
	}
	// Like many operators, this one writes an unchanged status too. It would loop if that gave a new version.
	w.Status = WidgetStatus{ObservedGeneration: w.Generation, ReconciledBy: r.pod}
	return r.Status().Update(ctx, w)
}

// finalize leaves a receipt as proof that it ran. The owned ConfigMap is left to the garbage collector.
func (r *reconciler) finalize(ctx context.Context, w *Widget) error {
	if !controllerutil.RemoveFinalizer(w, finalizer) {
		return nil
	}
	receipt := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: w.Namespace, Name: w.Name + "-receipt"},
		Data:       map[string]string{"by": r.pod},
	}
	if err := r.Create(ctx, receipt); client.IgnoreAlreadyExists(err) != nil {
		return err
	}
	return r.Update(ctx, w)
}
