"""The site's one view."""

from django.core.exceptions import ValidationError
from django.http import JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.http import require_http_methods

from club.models import Member
from club.signups import sign_up


@require_http_methods(["GET", "PUT"])
def member(request, email: str) -> JsonResponse:
    if request.method == "GET":
        return JsonResponse({"welcomed": get_object_or_404(Member, email=email).is_welcomed})
    try:
        sign_up(email)
    except ValidationError as error:
        return JsonResponse({"error": error.message}, status=400)
    return JsonResponse({"accepted": True}, status=202)


urlpatterns = [path("members/<email>", member)]
